#!/bin/sh
# A host in namespaces, for the test of docs/start/install.md: it has folders of its own wherever the page writes, and a
# `systemctl` that starts the programs of units. All that runs in it ends with this process.
#
#   unshare --mount --pid --net --uts --fork --kill-child --mount-proc host.sh FOLDER
set -eu
folder="$1"
mount --make-rprivate /
mkdir -p "$folder/etc" "$folder/lib/dpkg" "$folder/srv/disk-1" "$folder/bin" "$folder/layers"
cp -a /etc/. "$folder/etc"
# What the package changes stays in memory.
mount -t tmpfs layers "$folder/layers"
layer() {
  mkdir "$folder/layers/$1" "$folder/layers/$1-work"
  mount -t overlay "$1" -o "lowerdir=$2,upperdir=$folder/layers/$1,workdir=$folder/layers/$1-work" "$3"
}
layer dpkg /var/lib/dpkg "$folder/lib/dpkg"
layer usr /usr /usr
printf '#!/bin/sh\nexec dpkg --log=/dev/null --no-triggers "--$1" "$2"\n' >"$folder/bin/apt"
cat >"$folder/bin/systemctl" <<'END'
#!/bin/sh
# enable --now UNIT...: runs the program of each unit as its user, and again when it has ended.
set -eu
start() {
  case "$1" in *.timer) test -f "/usr/lib/systemd/system/$1" && return ;; *@*) file="${1%%@*}@.service" ;; *) file="$1.service" ;; esac
  file="/usr/lib/systemd/system/$file"
  mkdir "/var/lib/$1.started" 2>/dev/null || return 0
  program="$(sed -n 's/^ExecStart=//p' "$file" | sed "s/%i/${1#*@}/g")"
  user="$(sed -n 's/^User=//p' "$file")"
  USER="$user" sh -c "$(sed -n 's/^ExecStartPre=-+//p' "$file" | sed "s/%i/${1#*@}/g")"
  # Without the rights of root, as systemd does it.
  if [ -n "$user" ]; then program="setpriv --reuid=$user --regid=$user --init-groups $program"; fi
  setsid sh -c "while :; do $program; sleep 1; done" </dev/null >"/var/lib/$1.log" 2>&1 &
  echo $! >"/var/lib/$1.started/group"
}
[ "$1" = daemon-reload ] && exit
[ "$1" = restart ] && "$0" disable --now "$2" && exec "$0" enable --now "$2"
if [ "$1 $2" = "disable --now" ]; then
  shift 2
  for unit; do kill -9 "-$(cat "/var/lib/$unit.started/group")" && rm -r "/var/lib/$unit.started"; done
  exit
fi
[ "$1 $2" = "enable --now" ]
shift 2
for unit; do start "$unit"; done
END
chmod 755 "$folder"/bin/*
mkdir -p "$folder/etc/systemd/system"
mount --bind "$folder/srv" /srv
mount --rbind "$folder/lib" /var/lib
mount --bind "$folder/bin" /usr/local/bin
mount --bind "$folder/etc" /etc
# The scripts of the package must not find a systemd of the real host.
[ ! -d /run/systemd ] || mount -t tmpfs none /run/systemd
ip link set lo up
hostname "$(basename "$folder")"
echo "10.1.0.12 two" >>/etc/hosts
echo up
# Its end is the end of this host.
read -r _ || true
