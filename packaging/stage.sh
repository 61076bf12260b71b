# shellcheck shell=bash
# What all packages share: the facts about a binary, and the tree of files that is installed. The packers read this file.
#
# The binary writes its own man pages and completions. For a binary of another processor, ASHLAR_NATIVE_BIN names one of
# the same sources that runs on this host.
umask 022
repository="$(dirname "$(dirname "$(realpath "${BASH_SOURCE[0]}")")")"
# Prints a field of the last commit, or else the second argument. Unpacked sources may lie inside some other repository.
of_commit() {
  git -C "$repository" ls-files --error-unmatch packaging/stage.sh &>/dev/null &&
    git -C "$repository" log -1 --abbrev=8 "--format=$1" || echo "$2"
}
# The time of the last commit orders builds that have the same version, and is the date of all packed files.
committed="$(of_commit %ct 0)"
export SOURCE_DATE_EPOCH="$committed"
# From 1 to 9. Tests choose the quickest.
compression="${ASHLAR_COMPRESSION_LEVEL:-9}"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
root="$work/root"

fail() {
  echo "error: $*" >&2
  exit 1
}

# Prints the processor of a binary, as `uname -m` names it.
machine_of() {
  command -v readelf >/dev/null || fail "readelf is missing; it is in the package binutils"
  [[ -f $1 ]] || fail "the file $1 does not exist"
  case "$(LC_ALL=C readelf --file-header "$1" 2>/dev/null)" in
  *X86-64*) echo x86_64 ;;
  *AArch64*) echo aarch64 ;;
  *) fail "$1 is not a Linux program for x86-64 or arm64" ;;
  esac
}

# Sets `binary`, `machine`, `architecture` (Debian's name of the processor), `native`, `version`, `commit` and `glibc`
# (the oldest version of the C library with which the binary runs).
# shellcheck disable=SC2034 # the packers use these
describe() {
  machine="$(machine_of "$1")"
  binary="$(realpath -e -- "$1")"
  if [[ $machine == x86_64 ]]; then architecture=amd64; else architecture=arm64; fi
  native="$binary"
  if [[ $machine != "$(uname -m)" ]]; then
    [[ -n ${ASHLAR_NATIVE_BIN:-} ]] || fail "$1 is for $machine; set ASHLAR_NATIVE_BIN to a binary that runs on this host"
    native="$(realpath -e "$ASHLAR_NATIVE_BIN")"
  fi
  [[ "$("$native" --version)" =~ ^ashlar\ ([0-9.]+)(\ \((.*)\))? ]] || fail "$native is not the program ashlar"
  version="${BASH_REMATCH[1]}" commit="${BASH_REMATCH[3]}"
  grep -qaF "${commit:-ashlar}" "$binary" || fail "$1 is not ashlar $version of the same commit as $native"
  glibc="$(readelf --version-info "$binary" | grep -o 'GLIBC_[0-9.]*' | cut -d _ -f 2 | sort -V | tail -n 1)"
}

# Prints the full path of the file that a packer is to write.
output_file() {
  [[ ! -d $1 ]] || fail "$1 is a folder; name the file to write"
  realpath -m -- "$1"
}

# Fills $root with the files of the binary that `describe` has examined.
stage() (
  cd "$repository/packaging" || exit
  install -D "$binary" "$root/usr/bin/ashlar"
  if [[ $binary == "$native" ]]; then strip="strip"; else strip="$machine-linux-gnu-strip"; fi
  "$strip" --remove-section=.comment "$root/usr/bin/ashlar"
  install -D -t "$root/usr/sbin" mount.ashlar
  install -D -t "$root/usr/libexec/ashlar" prepare-node stop-users
  install -D -m 644 needrestart.conf "$root/etc/needrestart/conf.d/ashlar.conf"
  # No link into /usr: libvirt's AppArmor profile lets it run hooks only from this folder.
  install -D libvirt-hook "$root/etc/libvirt/hooks/qemu.d/ashlar"
  install -D -m 644 -t "$root/usr/share/perl5/PVE/Storage/Custom" proxmox/PVE/Storage/Custom/*.pm
  install -D -m 644 -t "$root/usr/share/perl5/PVE/Storage/Custom/Ashlar" proxmox/PVE/Storage/Custom/Ashlar/*.pm
  install -D -m 644 -t "$root/usr/lib/systemd/system" units/*
  install -D -m 644 -t "$root/usr/share/ashlar" ../monitor/alerts.yml ../monitor/dashboard.json prometheus.yml
  install -D -m 644 -t "$root/usr/share/ashlar/proto/ashlar/v1" ../proto/ashlar/v1/*.proto
  install -D -m 644 -t "$root/usr/share/doc/ashlar" ../README.md ../CHANGELOG.md ../LICENSE-*
  cp -r ../docs "$root/usr/share/doc/ashlar"
  # The sources may have been checked out with a strict umask.
  chmod -R u=rwX,go=rX "$root/usr/share/doc"
  cat copyright ../LICENSE-MIT >"$root/usr/share/doc/ashlar/copyright"
  install -D -m 644 -t "$root/usr/share/man/man8" mount.ashlar.8
  "$native" man "$root/usr/share/man/man1" >/dev/null
  # A long list of defaults may break after its commas.
  sed -i -E '/\[default: [^ ]{60}/ { s/,/,\\:/g; s/^/.na\n/; s/$/\n.ad/ }' "$root"/usr/share/man/man1/*
  gzip -9n "$root"/usr/share/man/man?/*
  # A completion script names the program as it was called.
  mkdir "$work/path" && ln -s "$native" "$work/path/ashlar"
  for place in bash:bash-completion/completions/ashlar zsh:zsh/site-functions/_ashlar fish:fish/vendor_completions.d/ashlar.fish; do
    PATH="$work/path" ashlar completions "${place%%:*}" | install -D -m 644 /dev/stdin "$root/usr/share/${place#*:}"
  done
)

# Writes an archive that is the same for the same files: `archive FILE PARENT FOLDER`.
archive() {
  tar --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$committed" -cC "$2" "$3" | gzip "-n$compression" >"$1"
}
