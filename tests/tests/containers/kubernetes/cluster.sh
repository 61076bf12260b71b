#!/bin/bash
# A Kubernetes with a real API server, whose controllers and kubelets are the functions of this file.
#
#   cluster.sh hold       makes the namespaces, starts the API server, and ends everything when its input closes
#   cluster.sh 'SCRIPT'   runs shell commands with these functions. The caller has entered the namespaces
#
# A pod gets the command, the variables, the mounts, the capabilities and the service account that the chart gives it.
# Node nN has the address 10.1.0.N at first, and its files are in $work/nodes/nN. `work` and `ashlar` come from the caller.
set -euo pipefail
: "${work:?}" "${ashlar:?}"
here="$(dirname "$(realpath "$0")")"
# shellcheck disable=SC2034 # hosts.sh asks for it, but only its helpers for namespaces are used
base=unused
# shellcheck source=tests/tests/whole_host/second_day/hosts.sh
. "$here/../../whole_host/second_day/hosts.sh"
readonly SERVER=10.1.0.254
export KUBECONFIG="$work/kubeconfig" HOME="$work"

serve() {
  make_network
  ip link set lo up
  ip address add "$SERVER/24" dev primary
  mkdir -p "$work"/{nodes,containers,logs,volumes/driver,image/bin}
  mount --bind --make-shared "$work/nodes" "$work/nodes"
  ln "$ashlar" "$work/image/bin/ashlar" 2>/dev/null || cp "$ashlar" "$work/image/bin/ashlar"
  openssl ecparam -name prime256v1 -genkey -noout -out "$work/account.key"
  echo admin,admin,admin,system:masters >"$work/tokens"
  etcd --data-dir /run/etcd --unsafe-no-fsync &>"$work/logs/etcd" &
  kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address "$SERVER" --advertise-address "$SERVER" \
    --cert-dir "$work/api" --token-auth-file "$work/tokens" --authorization-mode RBAC --allow-privileged \
    --service-account-issuer test --service-account-key-file "$work/account.key" \
    --service-account-signing-key-file "$work/account.key" --service-cluster-ip-range 10.2.0.0/24 \
    --endpoint-reconciler-type none --enable-priority-and-fairness=false &>"$work/logs/apiserver" &
  jq -n --arg server "https://$SERVER:6443" --arg ca "$work/api/apiserver.crt" '{
    clusters: [{name: "c", cluster: {server: $server, "certificate-authority": $ca}}], users: [{name: "u", user: {token: "admin"}}],
    contexts: [{name: "c", context: {cluster: "c", user: "u", namespace: "ashlar"}}], "current-context": "c"}' >"$KUBECONFIG"
  PATIENCE=300 until_so api /readyz
  echo ready
  read -r _ || true
}

# kubectl takes too long to start for calls in a loop.
api() { curl -sSf --noproxy '*' --cacert "$work/api/apiserver.crt" -H 'Authorization: Bearer admin' "https://$SERVER:6443$1" "${@:2}"; }
patch() { api "$1" -X PATCH -H 'Content-Type: application/merge-patch+json' -d "$2" >/dev/null; }
create() { api "$1" -H 'Content-Type: application/json' -d "$2"; }
secret_key() { api "/api/v1/namespaces/ashlar/secrets/$1" | jq -ej --arg key "$2" '.data[$key] // empty | @base64d'; }
guards() { api /apis/apps/v1/namespaces/ashlar/deployments/ashlar-guard | jq .spec.replicas; }
events() { api /api/v1/namespaces/ashlar/events | jq -r '.items[] | "\(.type) \(.reason) \(.message)"'; }

# The name of the data folder lets `free_loops` find this test's loop devices.
data_dir() { echo "/var/lib/${work##*/}"; }

install() {
  helm upgrade --install ashlar "$here/../../../../packaging/chart" --namespace ashlar --create-namespace \
    --set "image=ashlar,cluster.enabled=true,cluster.capacity=1GiB,cluster.dataDir=$(data_dir)" "$@" >/dev/null
}

add_node() {
  mkdir -p "$work/nodes/$1"/var/lib/kubelet/plugins_registry
  ip netns add "$1"
  ip link add "$1" master primary up type veth peer name primary netns "$1"
  ip -n "$1" link set primary up
  ip -n "$1" link set lo up
  create /api/v1/nodes "{\"metadata\": {\"name\": \"$1\"}}" >/dev/null
  set_address "$1" "${1#n}"
}

set_address() {
  local node
  ip -n "$1" address flush dev primary
  ip -n "$1" address add "10.1.0.$2/24" dev primary
  for node in "$work"/nodes/*; do ip -n "${node##*/}" neighbour flush all; done
  ip neighbour flush all
  patch "/api/v1/nodes/$1/status" "{\"status\": {\"addresses\": [{\"type\": \"InternalIP\", \"address\": \"10.1.0.$2\"}]}}"
}

label() { patch "/api/v1/nodes/$1" '{"metadata": {"labels": {"ashlar.dev/storage": "true"}}}'; }
unlabel() { patch "/api/v1/nodes/$1" '{"metadata": {"labels": {"ashlar.dev/storage": null}}}'; }

# Brings the driver's secret to its pods, as the kubelet does within a minute or two. The endpoint goes last.
mount_secret() {
  local key
  for key in ca.crt tls.key tls.crt endpoint; do
    secret_key ashlar-client "$key" >"$work/volumes/draft" && mv "$work/volumes/draft" "$work/volumes/driver/$key" || return
  done
}

# Reads metrics as the chart's PodMonitor does: `scrape ADDRESS PORT`.
scrape() {
  curl -sSf --noproxy '*' --resolve "localhost:$2:$1" "https://localhost:$2/metrics" --cacert <(secret_key ashlar-viewer ca.crt) \
    --cert <(secret_key ashlar-viewer tls.crt) --key <(secret_key ashlar-viewer tls.key)
}

# Starts the first container of a pod: `start storage|node|controller NODE`. The pod is named KIND-NODE.
start() {
  local pod="$1-$2" kind=daemonsets
  [[ $1 != controller ]] || kind=deployments
  api "/api/v1/namespaces/ashlar/pods/$pod?gracePeriodSeconds=0" -X DELETE &>/dev/null || true
  create /api/v1/namespaces/ashlar/serviceaccounts '{"metadata": {"name": "default"}}' &>/dev/null || true
  create /api/v1/namespaces/ashlar/pods "$(api "/apis/apps/v1/namespaces/ashlar/$kind/ashlar-$1" |
    jq --arg pod "$pod" --arg node "$2" '.spec.template | .metadata.name = $pod | .spec.nodeName = $node')" >"$work/containers/$pod.json"
  mkdir -p "/sys/fs/cgroup/$2/$pod"
  (
    echo "$BASHPID" >"$work/containers/$pod.pid"
    echo "$BASHPID" >"/sys/fs/cgroup/$2/$pod/cgroup.procs"
    exec nsenter --net="/run/netns/$2" unshare --mount --uts --cgroup --propagation unchanged "$0" "become $pod $2"
  ) </dev/null &>>"$work/logs/$pod" &
  PATIENCE=60 until_so test -e "$work/containers/$pod/started"
}

of_pod() { jq -r "$2" "$work/containers/$1.json"; }

variables_of() {
  # shellcheck disable=SC2016 # jq expands it
  of_pod "$1" '. as $pod | .spec.containers[0].env[]? | .name + "=" + (.value // (.valueFrom.fieldRef.fieldPath as $path | $pod | getpath($path / ".")))'
  printf '%s\n' PATH=/usr/sbin:/usr/bin "KUBERNETES_SERVICE_HOST=$SERVER" KUBERNETES_SERVICE_PORT=6443
}

# Prints the folder that a volume of a pod stands for.
source_of() {
  local pod="$1" node="$2" volume folder="$work/volumes/$1/$3"
  volume="$(of_pod "$pod" ".spec.volumes[] | select(.name == \"$3\")")"
  case "$(jq -r '.hostPath.path // (.projected.sources[0] // {} | keys[0])' <<<"$volume")" in
  /dev) folder=/dev ;;
  /sys/fs/cgroup) folder="/sys/fs/cgroup/$node" ;;
  /*)
    folder="$work/nodes/$node$(jq -r .hostPath.path <<<"$volume")"
    [[ $(jq -r .hostPath.type <<<"$volume") == Directory ]] || mkdir -p "$folder"
    ;;
  secret) folder="$work/volumes/driver" ;;
  serviceAccountToken)
    mkdir -p "$folder"
    create "/api/v1/namespaces/ashlar/serviceaccounts/$(of_pod "$pod" .spec.serviceAccountName)/token" '{"spec": {}}' | jq -j .status.token >"$folder/token"
    cp "$work/api/apiserver.crt" "$folder/ca.crt"
    echo ashlar >"$folder/namespace"
    chmod "$(printf %o "$(jq .projected.defaultMode <<<"$volume")")" "$folder"/*
    ;;
  *) mkdir -p "$folder" ;;
  esac
  echo "$folder"
}

# Becomes the process of a container. It sees nothing of its node but the volumes.
become() {
  local pod="$1" root="$work/containers/$1" name path propagation command variables confine=()
  hostname "$2"
  mkdir -p "$root"/{usr,etc,proc,sys,dev,tmp,run,old}
  mount --bind "$root" "$root"
  mount -t overlay none -o "lowerdir=$work/image:/usr" "$root/usr"
  cp -P /bin /sbin /lib /lib64 "$root"
  for path in proc sys dev; do mount --rbind "/$path" "$root/$path"; done
  while read -r name path propagation; do
    mkdir -p "$root$path"
    mount --rbind "$(source_of "$pod" "$2" "$name")" "$root$path"
    [[ $propagation == Bidirectional ]] || mount --make-rprivate "$root$path"
  done < <(of_pod "$pod" '.spec.containers[0].volumeMounts[] | "\(.name) \(.mountPath) \(.mountPropagation)"')
  mapfile -t command < <(of_pod "$pod" '.spec.containers[0].command[]' | sed "s/\$(NODE)/$2/")
  mapfile -t variables < <(variables_of "$pod")
  mapfile -t confine < <(of_pod "$pod" '.spec.containers[0].securityContext.capabilities.add // empty |
    "--bounding-set=-all," + (map("+" + ascii_downcase) | join(",")), "--no-new-privs"')
  cd "$root"
  pivot_root . old
  mount --make-rprivate /old
  umount --lazy /old
  touch /started
  exec env -i "${variables[@]}" setpriv "${confine[@]}" "${command[@]}"
}

# Ends a pod as a power cut would, and deletes its container's files as its runtime would.
end() {
  local group="/sys/fs/cgroup/${1##*-}/$1"
  echo 1 >"$group/cgroup.kill"
  until_so rmdir "$group"
  rm -rf --one-file-system "${work:?}/containers/$1"
}

# `kubectl exec`.
inside() {
  local variables
  mapfile -t variables < <(variables_of "$1")
  nsenter --target "$(<"$work/containers/$1.pid")" --mount --net --uts env -i "${variables[@]}" "${@:2}" 2>&1
}

# Runs the storage pod's readiness probe.
ready() {
  local probe
  mapfile -t probe < <(of_pod "storage-$1" '.spec.containers[0].readinessProbe.exec.command[]')
  inside "storage-$1" "${probe[@]}"
}

# Runs the probe of a node's guard, which shares only the node's network.
guard_ready() {
  local probe
  mapfile -t probe < <(api /apis/apps/v1/namespaces/ashlar/deployments/ashlar-guard | jq -r '.spec.template.spec.containers[0].readinessProbe.exec.command[1:][]')
  nsenter --net="/run/netns/$1" "$ashlar" "${probe[@]}" 2>&1
}

case $1 in
hold) apart "$0" serve ;;
*) eval "$1" ;;
esac
