#!/bin/sh
# A client in a container: makes a volume in zone a, attaches it, and mounts it on /mnt/NAME. On a host without
# FUSE or loop devices the volume is an NBD socket alone, /run/NAME.sock.
#
# Writes a file and reads it back before it says that it is ready; a later start finds it again. Ends with an
# error, and is started again by Docker, where a mount should work and does not: what is written to an
# empty folder in its place would be lost with the container.
set -eu

name="${ASHLAR_VOLUME:-demo}"
place="/mnt/$name"
socket="/run/$name.sock"
state=/var/lib/ashlar/attach
export ASHLAR_ATTACH_DIR="$state"

is_mounted() {
  while read -r _ folder _; do
    if [ "$folder" = "$place" ]; then return 0; fi
  done </proc/self/mounts
  return 1
}

# Starts the attach daemon and waits until it serves; fails if it ends instead.
attach() {
  rm -f "$socket"
  ashlar attach "$name" --foreground --nbd "$socket" &
  daemon=$!
  until [ -S "$socket" ]; do
    kill -0 "$daemon" 2>/dev/null || return 1
    sleep 1
  done
}

# Ends with its container: the file system is clean, and the attachment is kept for the next start. The last
# writes take as long as they take (up to stop_grace_period), unless they stand still for a minute: then the nodes
# were killed or paused, and `docker-compose down` must not wait for them. Programs that still use the mount
# (`docker-compose exec`) end with the container, and what they have written is written out by each try.
finish() {
  trap '' TERM INT HUP
  rm -f /run/ashlar-ready
  in_use=0
  while is_mounted && [ "$in_use" -lt 3 ]; do
    if said="$(ashlar umount "$place" --timeout 60 2>&1)"; then break; fi
    echo "$said" >&2
    case "$said" in
      *"is in use; close what uses it"*) in_use=$((in_use + 1)) ;;
      *VOLUME_STUCK*) echo "volume $name is stuck: what was not synced is lost" >&2 && exit 1 ;;
    esac
    sleep 1
    kill -0 "$daemon" 2>/dev/null || attach || true
  done
  kill "$daemon" 2>/dev/null || true
  wait "$daemon" || true
  exit 0
}

# Only an empty volume gets a file system; one that has another than ext4 keeps it.
mount_volume() {
  if said="$(ashlar mount "$name" "$place" 2>&1)"; then return 0; fi
  case "$said" in
    *"has no file system"*) ashlar mount "$name" "$place" --mkfs ext4 ;;
    *) echo "$said" >&2 && return 1 ;;
  esac
}

# What a client that was killed left in this container says nothing about this one.
rm -f /run/ashlar-ready

# The zone may still be forming.
tries=0
until ashlar volume show "$name" >/run/volume 2>&1 \
  || ashlar volume create "$name" --zone a --size "${ASHLAR_SIZE:-1GiB}"; do
  tries=$((tries + 1))
  if [ "$tries" -ge 30 ]; then exit 1; fi
  sleep 1
done

trap finish TERM INT HUP
attach

if [ -e /dev/fuse ] && [ -e /dev/loop-control ]; then
  mount_volume
  # After a client that was killed it may be there without its content.
  if [ ! -s "$place/first" ]; then
    echo "written through $name" >"$place/first"
  fi
  read -r line <"$place/first"
  [ "$line" = "written through $name" ]
  echo "volume $name is mounted on $place, written and read"
else
  echo "this host has no FUSE or no loop devices: volume $name is not mounted; use $socket"
fi
: >/run/ashlar-ready

# A daemon that dies is followed by another one; what uses the mount waits for it.
while :; do
  # `ashlar detach` has ended it. A container that ends would be started again, and attach the volume again.
  if wait "$daemon" && ! is_mounted && [ ! -e "$state/$name/attachment.json" ]; then
    rm -f /run/ashlar-ready
    echo "volume $name is detached; docker-compose restart client attaches it again"
    while :; do
      sleep 3600 &
      wait $! || true
    done
  fi
  rm -f /run/ashlar-ready
  echo "the attach daemon of $name has ended; starting it again"
  until attach; do sleep 1; done
  # Before Linux 6.9 a mount does not outlive a daemon that crashes: a new container mounts it again.
  if is_mounted && ! sync "$place/first"; then exit 1; fi
  : >/run/ashlar-ready
done
