#!/bin/sh
# A host in namespaces, for the test of docs/install.md: it has folders of its own wherever the page writes, and a
# `systemctl` that starts the programs of units. All that runs in it ends with this process.
#
#   unshare --mount --pid --net --fork --kill-child --mount-proc host.sh FOLDER
set -eu
folder="$1"
mount --make-rprivate /
sbin="$(readlink -f /sbin)"
mkdir -p "$folder/etc" "$folder/lib" "$folder/srv" "$folder/bin" "$folder/sbin" "$folder/sbin-of-host"
cp -a /etc/. "$folder/etc"
# New programs beside those that are there, which stay where they are.
mount --bind "$sbin" "$folder/sbin-of-host"
ln -s "$folder"/sbin-of-host/* "$folder/sbin"
cat >"$folder/bin/systemctl" <<'END'
#!/bin/sh
# enable --now UNIT...: runs the program of each unit as its user, and again when it has ended.
set -eu
start() {
  case "$1" in *@*) file="${1%%@*}@.service" ;; *) file="$1.service" ;; esac
  file="/etc/systemd/system/$file"
  program="$(sed -n 's/^ExecStart=//p' "$file" | sed "s/%i/${1#*@}/g")"
  user="$(sed -n 's/^User=//p' "$file")"
  # Without the rights of root, as systemd does it.
  if [ -n "$user" ]; then program="setpriv --reuid=$user --regid=$user --init-groups $program"; fi
  setsid sh -c "while :; do $program; sleep 1; done" </dev/null >"/var/lib/$1.log" 2>&1 &
}
[ "$1" = daemon-reload ] && exit
[ "$1 $2" = "enable --now" ]
shift 2
for unit; do start "$unit"; done
END
chmod 755 "$folder/bin/systemctl"
mkdir -p "$folder/etc/systemd/system"
mount --bind "$folder/srv" /srv
mount --bind "$folder/lib" /var/lib
mount --bind "$folder/bin" /usr/local/bin
mount --bind "$folder/etc" /etc
mount --bind "$folder/sbin" "$sbin"
ip link set lo up
echo up
# Its end is the end of this host.
read -r _ || true
