# A region on this machine: control-plane members, storage nodes, and a client that mounts a volume.
#
#   docker-compose up -d           three zones: 9 members, 12 nodes, one client (see .env)
#   COMPOSE_PROFILES=none ASHLAR_ZONES=a docker-compose up -d      one zone: 3 members, 4 nodes, one client
#   ashlar dev compose --nodes 6   print this file for another size
#   docker-compose build           rebuild after source changes
#   docker-compose exec client ashlar status
#   docker cp $(docker-compose ps -q client):/usr/bin/ashlar .
#   ./ashlar chaos run kill-primary      on this host: inject a fault, and print a verdict
#   docker-compose down -v         remove containers and volumes
#
# The image is built from the sources; without internet run docker/offline.sh first. Each node has
# two networks: primary (clients, mirroring, control) and replication (traffic between nodes,
# and probes from members). Addresses are fixed: docker/entry.sh writes each part's configuration
# from its zone and number. This file works with both docker-compose 1.29 and Compose 2.
x-part: &part
  image: ${ASHLAR_IMAGE:-ashlar:latest}
  pull_policy: never
  depends_on: [image]
  environment: &environment
    ASHLAR_ZONES: ${ASHLAR_ZONES:-a b c}
    ASHLAR_MEMBERS: "1 2 3"
    ASHLAR_PRIMARY: ${ASHLAR_PRIMARY:-10.71}
    ASHLAR_REPLICATION: ${ASHLAR_REPLICATION:-10.72}
    ASHLAR_SIZE: ${ASHLAR_SIZE:-1GiB}
  volumes: ["data:/var/lib/ashlar"]
  init: true
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck:
    test: ["CMD", "/bin/sh", "/usr/share/ashlar/entry.sh", "health"]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 60s

x-other-zone: &other-zone
  <<: *part
  profiles: ["region"]

services:
  # Builds the shared image and never runs. If every service had a `build` key, Compose 2 would run the builds
  # in parallel and they would conflict.
  image:
    image: ${ASHLAR_IMAGE:-ashlar:latest}
    build: .
    # Otherwise Compose 2 would first try to pull this image from a public registry.
    pull_policy: never
    scale: 0
    network_mode: none

  a-member-1:
    <<: *part
    command: ["member", "a", "1"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.101"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.101"}
  a-member-2:
    <<: *part
    command: ["member", "a", "2"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.102"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.102"}
  a-member-3:
    <<: *part
    command: ["member", "a", "3"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.103"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.103"}
  a-node-1:
    <<: *part
    command: ["node", "a", "1"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.1"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.1"}
  a-node-2:
    <<: *part
    command: ["node", "a", "2"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.2"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.2"}
  a-node-3:
    <<: *part
    command: ["node", "a", "3"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.3"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.3"}
  a-node-4:
    <<: *part
    command: ["node", "a", "4"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.1.4"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.1.4"}

  b-member-1:
    <<: *other-zone
    command: ["member", "b", "1"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.101"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.101"}
  b-member-2:
    <<: *other-zone
    command: ["member", "b", "2"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.102"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.102"}
  b-member-3:
    <<: *other-zone
    command: ["member", "b", "3"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.103"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.103"}
  b-node-1:
    <<: *other-zone
    command: ["node", "b", "1"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.1"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.1"}
  b-node-2:
    <<: *other-zone
    command: ["node", "b", "2"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.2"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.2"}
  b-node-3:
    <<: *other-zone
    command: ["node", "b", "3"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.3"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.3"}
  b-node-4:
    <<: *other-zone
    command: ["node", "b", "4"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.2.4"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.2.4"}

  c-member-1:
    <<: *other-zone
    command: ["member", "c", "1"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.101"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.101"}
  c-member-2:
    <<: *other-zone
    command: ["member", "c", "2"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.102"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.102"}
  c-member-3:
    <<: *other-zone
    command: ["member", "c", "3"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.103"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.103"}
  c-node-1:
    <<: *other-zone
    command: ["node", "c", "1"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.1"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.1"}
  c-node-2:
    <<: *other-zone
    command: ["node", "c", "2"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.2"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.2"}
  c-node-3:
    <<: *other-zone
    command: ["node", "c", "3"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.3"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.3"}
  c-node-4:
    <<: *other-zone
    command: ["node", "c", "4"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.3.4"}
      replication: {ipv4_address: "${ASHLAR_REPLICATION:-10.72}.3.4"}

  # Mounts where the host has FUSE and loop devices; elsewhere it serves /run/demo.sock by NBD only. Its
  # extra privileges are those needed to mount: the system call, and these devices (10:229 fuse,
  # 10:237 loop-control, 7 loop). All of /dev is bound instead of each device, so that the container
  # also starts on a host that lacks one.
  client:
    <<: *part
    command: ["client"]
    environment:
      <<: *environment
      ASHLAR_VOLUME: ${ASHLAR_VOLUME:-demo}
    # Final writes may take minutes and are lost if the client is killed. The client abandons them after a minute
    # without progress.
    stop_grace_period: 10m
    # The client stops before these services, because unmounting writes to the volume.
    depends_on: [image, a-member-1, a-member-2, a-member-3, a-node-1, a-node-2, a-node-3, a-node-4]
    cap_add: [SYS_ADMIN]
    security_opt: ["apparmor:unconfined"]
    device_cgroup_rules: ["c 10:229 rwm", "c 10:237 rwm", "b 7:* rwm"]
    volumes: ["data:/var/lib/ashlar", "/dev:/dev"]
    networks:
      primary: {ipv4_address: "${ASHLAR_PRIMARY:-10.71}.9.1"}

networks:
  primary:
    ipam: {config: [{subnet: "${ASHLAR_PRIMARY:-10.71}.0.0/16"}]}
  replication:
    internal: true
    ipam: {config: [{subnet: "${ASHLAR_REPLICATION:-10.72}.0.0/16"}]}

volumes:
  data: {}
