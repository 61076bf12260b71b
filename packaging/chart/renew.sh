#!/bin/sh
# Renews the certificate in a Kubernetes secret if that is due, and takes up a new authority. The key stays the same.
# The secret is all that a new pod or node has, so a renewal that is kept anywhere else would not do.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir old
cp -L "$SECRET_DIR/ca.crt" "$SECRET_DIR/tls.crt" "$SECRET_DIR/tls.key" old
cp -r old new
ashlar --tls-dir new cert renew --if-due >/dev/null
[ "$(cat old/*.crt)" != "$(cat new/*.crt)" ] || exit 0

# The mounted files are up to two minutes old. The tests keep this from undoing what was written since.
step() { printf '{"op":"%s","path":"/data/%s","value":"%s"}' "$1" "$3" "$(base64 -w0 "$2/$3")"; }
echo "[$(step test old ca.crt),$(step test old tls.crt),$(step replace new ca.crt),$(step replace new tls.crt)]" >changes
echo "Authorization: Bearer $(cat "$ACCOUNT_DIR/token")" >header
case $KUBERNETES_SERVICE_HOST in *:*) host="[$KUBERNETES_SERVICE_HOST]" ;; *) host=$KUBERNETES_SERVICE_HOST ;; esac
status=$(curl --silent --show-error --max-time 30 --noproxy '*' --cacert "$ACCOUNT_DIR/ca.crt" --request PATCH \
  --header @header --header 'Content-Type: application/json-patch+json' --data-binary @changes \
  --output answer --write-out '%{http_code}' "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/$SECRET")
case $status in
200) echo "renewed $SECRET" ;;
422) echo "$SECRET has changed meanwhile, or is immutable" ;;
*) echo "cannot write $SECRET: $(cat answer)" >&2 && exit 1 ;;
esac
