# shellcheck shell=bash
# Checks on hosts that begin with the last release. The caller has read `hosts.sh`, and sets `here`.
#
# shellcheck disable=SC2016 # the shells of the hosts expand these
: "${work:?}"
repository="$(realpath "${here:?}/../../../..")"
failed=()

check() {
  local outcome
  [[ -z ${SKIP:-} || ! $1 =~ $SKIP ]] || return 0
  # `if` would turn `set -e` off inside.
  set +e
  (
    set -e
    "$1"
  ) &>"$work/said" 3>&1
  outcome=$?
  set -e
  printf '%4d s  %-6s  %s\n' "$SECONDS" "$( ((outcome == 0)) && echo ok || echo FAILED)" "$1"
  if ((outcome != 0)); then
    failed+=("$1")
    uniq "$work/said" | tail -n 30 | cut -c 1-300 | sed "s/^/        /"
  fi
}

# The command must fail on this host with these words.
refused() {
  local said
  said="$(on "$1" "$2" 2>&1)" && said="it has succeeded"
  echo "$said"
  grep -Eiq "$3" <<<"$said"
}

token() { on "$1" "ashlar cluster token ${2:-}" | grep -o 'ashlar1\.[^ ]*'; }

in_sync() {
  until_so on "$1" 'said=$(ashlar health); ! grep -E "ZONE_(ANSWERS|MEMBERS|NODES_UP|CHUNKS|STORES)" <<<"$said"'
}

node_runs_as() {
  until_so on "$1" 'cd /proc/$(systemctl show -P MainPID ashlar-node); ss -ltn | grep :7000; [ $(stat -c %U .) = '"$2 ]"
}

install_and_restart() {
  on "$1" "pids() { systemctl show -P MainPID ashlar-member ashlar-node; }
    before=\$(pids); dpkg -i /shared/$2.deb; [ \"\$(pids)\" = \"\$before\" ]
    systemctl restart ashlar-member ashlar-node"
  node_runs_as "$1" "$3"
  in_sync "$1"
}

make_packages() {
  mkdir "$work/released" "$work/shared"
  git -C "$repository" archive 24d60307 | tar -xC "$work/released"
  strip -o "$work/released/ashlar" "$1"
  export DPKG_DEB_COMPRESSOR_TYPE=none
  "$work/released/packaging/build-deb" "$work/released/ashlar" "$work/shared/released.deb"
  DEBEMAIL=packages@ashlar.example.org "$repository/packaging/build-deb" "$2" "$work/shared/new.deb"
}

verdict() {
  echo "failed: ${failed[*]:-none}"
  ((${#failed[@]} == 0))
}
