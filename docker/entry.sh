#!/bin/sh
# Starts one part of Ashlar in a container, and says how it is.
#
#   entry.sh member ZONE NUMBER    a member of the zone's control plane
#   entry.sh node ZONE NUMBER      a storage node
#   entry.sh client                a client: makes, attaches and mounts a volume (client.sh)
#   entry.sh health                how the part of this container is, for Docker
#   entry.sh COMMAND ...           ashlar COMMAND ...
#
# Writes the part's configuration from where it is: addresses follow docker-compose.yml, zone z (a is
# 1, b is 2, c is 3) has its nodes at PREFIX.z.NUMBER and its members at PREFIX.z.(100 + NUMBER), on
# the primary network; nodes have the same numbers on the replication network. Deliberately without
# tools beyond a shell: the image of an offline host has none.
set -eu

: "${ASHLAR_ZONES:=a}" "${ASHLAR_MEMBERS:=1 2 3}" "${ASHLAR_DATA:=/var/lib/ashlar}"
: "${ASHLAR_PRIMARY:=10.71}" "${ASHLAR_REPLICATION:=10.72}"
readonly PORT=7100 NODE_PORT=7000
# Is there if the part has a disk of its own (`ashlar dev compose --disks`).
readonly DISK=/disk

zone_number() {
  case "$1" in
    a) echo 1 ;;
    b) echo 2 ;;
    c) echo 3 ;;
    regional) echo 4 ;;
    *)
      echo "no zone $1: this file knows a, b, c and regional" >&2
      exit 2
      ;;
  esac
}

# Addresses of a zone's members: PREFIX and SUFFIX around each.
members_of() {
  local zone="$1" before="$2" after="$3" member
  zone="$(zone_number "$zone")"
  for member in $ASHLAR_MEMBERS; do
    printf '%s%s.%s.%s:%s%s' "$before" "$ASHLAR_PRIMARY" "$zone" $((100 + member)) "$PORT" "$after"
  done
}

# All members of all zones, for the command line.
endpoints() {
  local zone list=""
  for zone in $ASHLAR_ZONES; do list="$list$(members_of "$zone" '' ,)"; done
  echo "${list%,}"
}

config_of_member() {
  local zone="$1" number="$2" z member other
  z="$(zone_number "$zone")"
  echo "zone = \"$zone\""
  echo "member = $number"
  if [ -d "$DISK" ]; then
    echo "data_dir = \"$DISK/store\""
  else
    echo "data_dir = \"$ASHLAR_DATA/$zone-member-$number\""
  fi
  echo "listen = \"$ASHLAR_PRIMARY.$z.$((100 + number)):$PORT\""
  # Once all members were up, one with an empty folder has lost something and must not vote.
  if [ ! -e "$ASHLAR_DATA/$zone-formed" ]; then echo "bootstrap = true"; fi
  if [ -n "${ASHLAR_SMALL:-}" ]; then echo "small_chunks = true"; fi
  # Another release may refuse these keys.
  if [ -z "${ASHLAR_RELEASE_MARK:-}" ]; then
    echo "snapshots.repository = \"$ASHLAR_DATA/snapshots\""
    echo "http_listen = \"$ASHLAR_PRIMARY.$z.$((100 + number)):7180\""
  fi
  echo "[peers]"
  for member in $ASHLAR_MEMBERS; do
    echo "$member = \"$ASHLAR_PRIMARY.$z.$((100 + member)):$PORT\""
  done
  echo "[zones]"
  for other in $ASHLAR_ZONES; do echo "$other = [$(members_of "$other" '"' '", ')]"; done
}

config_of_node() {
  local zone="$1" number="$2" z
  z="$(zone_number "$zone")"
  echo "zone = \"$zone\""
  echo "node = $number"
  echo "data_dir = \"$ASHLAR_DATA/$zone-node-$number\""
  echo "primary_address = \"$ASHLAR_PRIMARY.$z.$number:$NODE_PORT\""
  echo "replication_address = \"$ASHLAR_REPLICATION.$z.$number:$NODE_PORT\""
  if [ "$zone" = regional ]; then
    case $((number % 3)) in 1) echo 'rack = "zone-a"' ;; 2) echo 'rack = "zone-b"' ;; *) echo 'rack = "zone-c"' ;; esac
  fi
  echo "control = [$(members_of "$zone" '"http://' '", ')]"
  if [ -z "${ASHLAR_RELEASE_MARK:-}" ]; then echo "http_listen = \"$ASHLAR_PRIMARY.$z.$number:7080\""; fi
  # As in `ashlar dev --small` (`ashlar dev compose --small`).
  if [ -n "${ASHLAR_SMALL:-}" ]; then
    echo "capacity_bytes = 134217728"
    echo "journal_bytes = 33554432"
    echo "readopt_window_seconds = 30"
  else
    echo "capacity_bytes = ${ASHLAR_CAPACITY:-17179869184}"
    echo "journal_bytes = 67108864"
  fi
  if [ -d "$DISK" ]; then
    echo "stores = [\"$DISK/store\"]"
    # `ashlar chaos` may damage the disk, and waits for the repair.
    echo "scrub_cycle_seconds = 20"
  fi
}

refuse() {
  echo "$1" >&2
  exit 1
}

# A part must not begin anew in an empty folder while its data is elsewhere. Takes its name.
check_place() {
  local folder="$ASHLAR_DATA/$1" again='use the file that it ran with, or begin anew: docker-compose down -v'
  if [ ! -d "$DISK" ]; then
    [ ! -e "$folder.disk" ] || refuse "$1 has its data on a disk of its own; $again"
  elif [ ! -d "$DISK/store" ]; then
    refuse "the disk of $1 is not mounted on the host: run 'ashlar dev compose --disks' again"
  elif [ ! -e "$folder.disk" ]; then
    [ ! -e "$folder" ] || refuse "$1 has data that is not on its new disk; $again"
    : >"$DISK/.used"
    sync "$DISK/.used" "$DISK"
    : >"$folder.disk"
  elif [ ! -e "$DISK/.used" ]; then
    refuse "the disk of $1 has failed, or is another one than before; $again"
  fi
}

# Becomes the member or the node.
run_part() {
  # A clock of its own (`ashlar dev compose --clocks`). Not for health checks: each would leave files in memory.
  if [ -n "${ASHLAR_PRELOAD:-}" ]; then export LD_PRELOAD="$ASHLAR_PRELOAD"; fi
  # `ashlar chaos` leaves these files for a drift, and for another release (`ashlar dev compose --other-release`).
  if [ -n "${ASHLAR_PRELOAD:-}" ] && [ -e "$FAKETIME_TIMESTAMP_FILE.drift" ]; then
    read -r ASHLAR_CLOCK_DRIFT <"$FAKETIME_TIMESTAMP_FILE.drift"
    export ASHLAR_CLOCK_DRIFT
  fi
  local program=ashlar
  if [ -e "${ASHLAR_RELEASE_MARK:-}" ]; then program="${ASHLAR_RELEASE_MARK%/*}/ashlar"; fi
  exec "$program" "$1" run --config /run/ashlar.toml
}

# Health needs to know which part this container is.
note_part() { echo "part=$1 zone=${2:-} number=${3:-}" >/run/ashlar-part; }

health() {
  local part zone number said
  . /run/ashlar-part
  case "$part" in
    member)
      said="$(ashlar --timeout 3 controlplane members --zone "$zone" \
        --endpoint "$ASHLAR_PRIMARY.$(zone_number "$zone").$((100 + number)):$PORT")"
      case "$said" in
        *unreachable*) ;;
        *) : >"$ASHLAR_DATA/$zone-formed" ;;
      esac
      ;;
    node)
      said="$(ashlar --timeout 3 node list --zone "$zone" --endpoint "$(members_of "$zone" '' ,)")"
      # One blank between two words, however wide the columns are.
      set -f
      set -- $said
      case " $* " in
        *" node-$number up "*) ;;
        *) echo "$said" && return 1 ;;
      esac
      ;;
    client) [ -e /run/ashlar-ready ] ;;
  esac
}

mkdir -p /run "$ASHLAR_DATA" /etc/ashlar
# For every command in this container: `docker-compose exec PART ashlar status`.
[ -e /etc/ashlar/config.toml ] || echo "endpoint = \"$(endpoints)\"" >/etc/ashlar/config.toml
case "${1:-}" in
  member)
    note_part "$@"
    check_place "$2-member-$3"
    mkdir -p "$ASHLAR_DATA/snapshots"
    config_of_member "$2" "$3" >/run/ashlar.toml
    run_part controlplane
    ;;
  node)
    note_part "$@"
    check_place "$2-node-$3"
    config_of_node "$2" "$3" >/run/ashlar.toml
    # A start with many replicas is faster with huge pages (docs/start/install.md).
    export GLIBC_TUNABLES=glibc.malloc.hugetlb=1
    run_part node
    ;;
  client)
    note_part client
    exec /bin/sh /usr/share/ashlar/client.sh
    ;;
  health) health ;;
  *) exec ashlar "$@" ;;
esac
