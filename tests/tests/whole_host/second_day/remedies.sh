#!/usr/bin/env bash
# Everyday faults on four hosts with real systemd. After each, the test takes the first remedy from `health -o json`, does
# exactly what its first sentence says, and waits for `ok`. A volume that is mounted at boot must outlast all. Needs root.
#
#   remedies.sh BINARY CACHE-FOLDER
#
# shellcheck disable=SC2016,SC2317 # the shells of the hosts expand these; `remedy` calls the faults
set -euo pipefail
umask 022
here="$(dirname "$(realpath "${BASH_SOURCE[0]}")")"
base="$(realpath -m "$2")/bookworm"
work="${3:-$(mktemp -dt "ashlar-cure-$$-XXX")}"
# shellcheck source-path=SCRIPTDIR source=hosts.sh
. "$here/hosts.sh"
# shellcheck source-path=SCRIPTDIR source=checks.sh
. "$here/checks.sh"
if (($# == 2)); then
  make_base
  apart "$0" "$@" "$work"
fi
volume="${work##*/}"

mkdir "$work/shared"
strip -o "$work/ashlar" "$1"
DPKG_DEB_COMPRESSOR_TYPE=none "$repository/packaging/build-deb" "$work/ashlar" "$work/shared/new.deb" >/dev/null

# Host 14 has one node for both drives, and no member. Host 11 has the database, and is where the operator sits.
four_hosts_and_a_database_are_installed() {
  for host in 11 12 13 14; do on "$host" 'dpkg -i /shared/new.deb'; done
  on 11 'install -d -o ashlar -g ashlar /shared/snapshots
    ashlar cluster init --drive /srv/disk-1 /srv/disk-2 --repository /shared/snapshots'
  for host in 12 13; do on "$host" "ashlar cluster join $(token 11) --drive /srv/disk-1 /srv/disk-2"; done
  on 14 "ashlar cluster join $(token 11) --store /srv/disk-1 --store /srv/disk-2"
  on 11 "ashlar volume create $volume --size 256MiB --chunk-size 64MiB --encrypted --wait
    ashlar mount $volume /srv/db --mkfs ext4 --at-boot; head -c 8M /dev/urandom | tee /srv/db/rows >/shared/rows; sync /srv/db/rows
    ashlar cluster refresh"
  on 11 'printf "%s\n" [Unit] RequiresMountsFor=/srv/db [Service] WorkingDirectory=/srv/db "ExecStartPre=cmp rows /shared/rows" \
    "ExecStart=sleep infinity" [Install] WantedBy=multi-user.target >/etc/systemd/system/db.service
    systemctl enable --now db'
  until_so is_ok NONE
}

health() { on 11 'command ashlar health -o json 2>/dev/null' || true; }

# The remedy of the first check. With a code, of that check: a risk does not change the zone's health.
first_remedy() { health | sed -n "/\"code\": \"${1:-.*}\"/,\$p" | grep -Po '"remedy": "\K.*(?=",?$)' | sed -n 1p; }

is_ok() {
  local said
  said="$(health)"
  echo "$said"
  [[ $said == *'"health": "ok"'* && $said != *"\"$1\""* ]]
}

is_running() { init_of "$1" &>/dev/null; }

# The network namespace outlives its host, and would refuse connections like a host that is running.
power_off() { ip link set "h$1" down && stop "$1" KILL; }
power_on() { ip link set "h$1" up && boot "$1"; }

mount_empty_drive() { on "$1" "umount -l $2 || true; mkdir -p $2; mount -t tmpfs -o size=2G,mode=755 none $2"; }

# One step of a remedy. What a person has to do is done as the text says, and a step that this does not know fails.
take_step() {
  local host command='`([^`]*)`'
  echo "step: $1"
  if [[ $1 =~ ^on\ h([0-9]+),\ run\ $command$ ]]; then
    on "${BASH_REMATCH[1]}" "${BASH_REMATCH[2]}"
  elif [[ $1 =~ ^(when\ it\ is\ no\ longer\ needed,\ )?run\ $command(\ when\ the\ work\ is\ done)?$ ]]; then
    on 11 "${BASH_REMATCH[2]}"
  elif [[ $1 =~ ^power\ on\ ((h[0-9]+(, )?)+)(or\ reconnect\ it\ to\ the\ network)?$ ]]; then
    local may_reconnect="${BASH_REMATCH[4]}"
    for host in ${BASH_REMATCH[1]//[h,]/}; do
      if ! is_running "$host"; then power_on "$host"; elif [[ -n $may_reconnect ]]; then ip link set "h$host" up; fi
    done
  elif [[ $1 =~ ^replace\ the\ drive\ at\ ([^ ]+)\ of\ h([0-9]+).*,\ and\ mount\ an\ empty\ file\ system\ there$ ]]; then
    mount_empty_drive "${BASH_REMATCH[2]}" "${BASH_REMATCH[1]}"
  elif [[ $1 =~ ^mount\ the\ drive\ of\ node-[0-9]+\ at\ ([^ ]+)\ of\ h([0-9]+)\ again$ ]]; then
    on "${BASH_REMATCH[2]}" "umount -l ${BASH_REMATCH[1]}"
  elif [[ $1 =~ ^copy\ ([^ ]+)\ from\ h([0-9]+)\ to\ ([^ ]+)/[^/\ ]+\ on\ h([0-9]+)$ ]]; then
    on "${BASH_REMATCH[2]}" "mkdir /shared/carried; cp -p ${BASH_REMATCH[1]} /shared/carried"
    on "${BASH_REMATCH[4]}" "mv /shared/carried/* ${BASH_REMATCH[3]}"
  else
    return 1
  fi
}

says() { on 11 "command ashlar health 2>&1 | grep -E -- '$1'"; }

has_one_remedy() { [[ $(on 11 'command ashlar health 2>&1 | tee /dev/stderr | grep -c "^next, for"') == 1 ]]; }

# remedy FAULT WORDS [RISK]: causes the fault, waits until `health` has these words, and follows its first remedy.
remedy() {
  local text steps
  [[ -z ${ONLY:-} || $1 =~ $ONLY ]] || return 0
  # Not in a subshell, because a host may be stopped or booted.
  if { "$1" && PATIENCE=90 until_so says "$2" && { [[ -n ${3:-} ]] || PATIENCE=30 until_so has_one_remedy; } &&
    text="$(first_remedy "${3:-}")" && steps="${text%%. *}" && mapfile -t steps <<<"${steps//; then /$'\n'}" &&
    take_steps "${steps[@]}" && until_so is_ok "${3:-NONE}"; } &>"$work/said"; then
    printf '%4d s  ok      %s: %s\n' "$SECONDS" "$1" "${text%%. *}"
  else
    printf '%4d s  FAILED  %s: %s\n' "$SECONDS" "$1" "${text:-}"
    tail -n 60 "$work/said" | cut -c 1-400 | sed 's/^/        /'
    on 11 'ashlar health' || true
    # The next fault needs a healthy zone.
    exit 1
  fi
}

take_steps() { for step in "$@"; do take_step "$step" || return; done; }

a_master_key_is_on_one_host() { :; }
a_node_is_stopped() { on 12 'systemctl stop ashlar-node@268'; }
a_node_is_frozen() { on 13 'systemctl kill --signal STOP ashlar-node@13'; }
the_node_of_two_drives_is_stopped() { on 14 'systemctl stop ashlar-node'; }
a_member_is_stopped() { on 13 'systemctl stop ashlar-member'; }
all_services_of_a_host_are_stopped() { on 12 'systemctl stop ashlar-member "ashlar-node@*"'; }
services_on_two_hosts_are_stopped() { on 12 'systemctl stop ashlar-member' && on 14 'systemctl stop ashlar-node'; }
two_members_are_stopped() { on 12 'systemctl stop ashlar-member' && on 13 'systemctl stop ashlar-member'; }
a_host_loses_power() { power_off 13; }
a_host_is_shut_down() { stop 12 RTMIN+4 && ip link set h12 down; }
two_hosts_lose_power() { power_off 12 && power_off 13; }
a_cable_is_pulled() { ip link set h14 down; }
a_drive_is_not_mounted() { on 12 'systemctl stop ashlar-node@12; umount /srv/disk-1; systemctl start ashlar-node@12'; }
one_of_two_drives_is_not_mounted() { on 14 'systemctl stop ashlar-node; umount /srv/disk-2; systemctl mask --runtime "srv-disk\x2d2.mount"; systemctl start ashlar-node; systemctl unmask --runtime "srv-disk\x2d2.mount"'; }
a_store_belongs_to_root() { on 13 'systemctl stop ashlar-node@13; chown -R root: /srv/disk-1/store; systemctl start ashlar-node@13'; }
another_drive_is_mounted_in_its_place() {
  on 12 'systemctl stop ashlar-node@12; mkdir /srv/copy; mount -t tmpfs none /srv/copy; cp -a /srv/disk-2/store /srv/copy
    mount --bind /srv/copy /srv/disk-1; umount /srv/copy; systemctl start ashlar-node@12'
}
# The new drive is an XFS, so that the next fault can shut it down.
an_empty_drive_is_mounted_in_its_place() {
  on 13 "systemctl stop ashlar-node@269; umount /srv/disk-2; rm -r /disks/2/data/*; truncate -s 1900M /disks/2/$volume
    mkfs.xfs -q /disks/2/$volume; mount -o loop /disks/2/$volume /srv/disk-2; systemctl start ashlar-node@269"
}
a_drive_dies() { on 13 'xfs_io -x -c shutdown /srv/disk-2'; }
one_of_two_drives_is_new() { on 14 'systemctl stop ashlar-node' && mount_empty_drive 14 /srv/disk-1 && on 14 'systemctl start ashlar-node'; }
a_maintenance_is_forgotten() { on 11 'ashlar host maintenance h12 --for 2d'; }
a_throttle_is_forgotten() { on 11 'ashlar throttle set --api CreateVolume --rate 0'; }
rebuilds_stay_limited() { on 11 'ashlar remirror limit --copy-rate 1MiB'; }
the_schedule_is_deleted() { on 11 'ashlar snapshot schedule delete daily'; }
the_backup_folder_belongs_to_root() { on 11 'chown -R root: /shared/snapshots; chmod 700 /shared/snapshots'; }

a_dead_host_keeps_its_name_and_drives_and_is_retired_by_that_name() {
  until_so on 11 'ashlar host list | grep -E "^h14 .* down "'
  on 11 "ashlar controlplane transfer \$(ashlar controlplane members | grep -v leader | grep -Pom 1 '^member-\K\d+')"
  until_so on 11 'ashlar drive list --host h14 | grep -E "^h14 +/srv/disk-2 +down"'
  on 11 'ashlar host retire h14; ashlar host retire h14 | grep already; ! ashlar host list | grep h14'
  until_so is_ok NONE
}

the_database_starts_on_its_volume() { PATIENCE=240 until_so on 11 'systemctl is-active db'; }

umount_and_detach_hold() {
  on 11 "systemctl stop db; ashlar umount /srv/db; ashlar detach $volume; ashlar snapshot create $volume --local --name now
    ashlar volume revert $volume@now; ashlar detach $volume | grep 'not attached'; systemctl start db"
}

a_detach_stops_the_unit_of_an_earlier_manual() {
  on 11 "systemctl stop db; ashlar umount --not-at-boot /srv/db; ! grep ashlar /etc/fstab; ashlar detach $volume
    systemctl start ashlar-attach@$volume"
  until_so on 11 "test -e /var/lib/ashlar/attach/$volume/fuse/volume"
  on 11 "ashlar detach $volume; [ \$(systemctl show -P ActiveState ashlar-attach@$volume) = inactive ]"
}

make_network
for host in 11 12 13 14; do make_host "$host"; done
check four_hosts_and_a_database_are_installed
verdict >/dev/null
remedy a_master_key_is_on_one_host 'only h11 has the master key' ZONE_KEY_COPIES
remedy a_node_is_stopped 'cause: node-268 on h12 is down$'
remedy a_node_is_frozen 'cause: node-13 on h13 is down$'
remedy the_node_of_two_drives_is_stopped 'cause: node-14 on h14 is down$'
remedy a_member_is_stopped 'cause: member-[0-9]+ on h13 is down$'
remedy all_services_of_a_host_are_stopped 'cause: node-12 on h12, .* are down$'
remedy services_on_two_hosts_are_stopped 'cause: .*h1[24].*h1[24].* are down$'
remedy two_members_are_stopped 'silent: h12, h13$'
remedy a_host_loses_power 'cause: host h13 .* is down$'
remedy a_host_is_shut_down 'power on h12'
remedy two_hosts_lose_power 'silent: h12, h13$'
remedy a_cable_is_pulled 'cause: host h14 .* is down$'
remedy a_drive_is_not_mounted 'cause: drive /srv/disk-1 of h12.* has failed$'
remedy one_of_two_drives_is_not_mounted 'cause: drive /srv/disk-2 of h14.* has failed$'
remedy a_store_belongs_to_root 'cause: drive /srv/disk-1 of h13.* has failed$'
remedy another_drive_is_mounted_in_its_place 'cause: drive /srv/disk-1 of h12.* has failed$'
remedy an_empty_drive_is_mounted_in_its_place 'cause: drive /srv/disk-2 of h13.* has failed$'
remedy a_drive_dies 'cause: drive /srv/disk-2 of h13 ./dev/loop.* has failed$'
remedy one_of_two_drives_is_new 'cause: drive /srv/disk-1 of h14.* has failed$'
remedy a_maintenance_is_forgotten 'host h12 is in maintenance' ZONE_MAINTENANCE
remedy a_throttle_is_forgotten ZONE_THROTTLES
remedy rebuilds_stay_limited ZONE_INTERRUPTION
remedy the_schedule_is_deleted 'no backup' ZONE_BACKUP
remedy the_backup_folder_belongs_to_root 'Permission denied.*user ashlar'

power_off 14
check a_dead_host_keeps_its_name_and_drives_and_is_retired_by_that_name
stop 11 RTMIN+4
boot 11
check the_database_starts_on_its_volume
# The zone returns after the mount has given up twice: once on its own daemon, and once on that daemon's lock.
for host in 11 12 13; do stop "$host" KILL; done
BOOTED=basic.target boot 11
PATIENCE=240 until_so on 11 '[ $(journalctl -b -u srv-db.mount | grep -c error:) -ge 2 ]'
for host in 12 13; do boot "$host"; done
check the_database_starts_on_its_volume
check umount_and_detach_hold
check a_detach_stops_the_unit_of_an_earlier_manual
for host in 11 12 13; do stop "$host" KILL; done
verdict
