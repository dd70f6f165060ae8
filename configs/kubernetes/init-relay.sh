#!/usr/bin/env bash
# Generate what the relay needs: an identity in the Secret cmkms-relay, and a relay.toml that admits the running replicas.
# Neither is replaced if it exists, because the replicas pin the identity and you may have edited the file.
set -euo pipefail
cd "$(dirname "$0")"

kube() { kubectl -n validators "$@"; }
on_replica() { kube exec "cmkms-$1" -c cmkms -- "${@:2}"; }

secret=$(kube get secret cmkms-relay --ignore-not-found -o name)
if [ -z "$secret" ]; then
    # /dev/shm keeps the key off the replica's disk.
    identity=$(on_replica 0 sh -ec '
        trap "rm -rf /dev/shm/relay" EXIT
        cmkms relay --home /dev/shm/relay --identity key.json --show-id >/dev/null
        cat /dev/shm/relay/key.json')
    echo "$identity" | kube create secret generic cmkms-relay --from-file=identity.json=/dev/stdin
fi

[ ! -e relay.toml ] || exit 0

pub_key=$(on_replica 0 cmkms key show "$@" | awk -F '"' '/^pub_key / {key = $8} /^state +signing/ {print key}')
if [ "$(wc -w <<<"$pub_key")" -ne 1 ]; then
    echo "The replicas do not have exactly one signing key. Name the node's chain: $0 CHAIN" >&2
    exit 1
fi
entries=()
for n in 0 1 2; do
    fingerprint=$(on_replica $n cmkms identity show --json | grep -oE '[0-9a-f]{64}' | uniq)
    entries+=("cmkms-$n#$fingerprint")
done

cat >relay.toml <<EOF
# The relays' config.toml, which apply.sh publishes. See "Relay settings" in docs/REFERENCE.md.
node = "unix:///run/cometbft/privval.sock"
# The node's usual signer port, so that the Service and the NetworkPolicy are the same with and without the relay.
listen = ":26659"
identity = "/run/secrets/cmkms-relay/identity.json"
pub_key = "$pub_key"
replica = [
$(printf '    "%s",\n' "${entries[@]}")
]
EOF
echo "Wrote relay.toml."
