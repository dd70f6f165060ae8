#!/usr/bin/env bash
# Generate what the relays need: an identity for each of two nodes, and a relay.toml that admits the running replicas.
# Nothing is replaced if it exists, because the replicas pin the identities and you may have edited the file.
#
# Usage: init-relay.sh [CHAIN]
. "$(dirname "$0")/common.sh"

# Print a relay's ID, and then its identity, which is generated if the input is empty. /dev/shm keeps it off the replica's disk.
complete_identity() {
    kube exec -i cmkms-0 -c cmkms -- sh -ec '
        trap "rm -rf /dev/shm/relay" EXIT
        umask 077
        mkdir /dev/shm/relay
        cat >/dev/shm/relay/key.json
        [ -s /dev/shm/relay/key.json ] || rm /dev/shm/relay/key.json
        cmkms relay --home /dev/shm/relay --identity key.json --show-id
        cat /dev/shm/relay/key.json'
}

for node in "${NODES[@]}"; do
    secret=$(relay_secret "$node")
    stored=$(kube get secret "$secret" --ignore-not-found -o 'go-template={{index .data "identity.json" | base64decode}}')
    output=$(printf %s "$stored" | complete_identity)
    [ -n "$stored" ] || tail -n +2 <<<"$output" | kube create secret generic "$secret" --from-file=identity.json=/dev/stdin
    echo "The address of $node is tcp://$(head -n 1 <<<"$output")@$node:26659"
done

[ ! -e relay.toml ] || exit 0

pub_key=$(in_replica cmkms-0 cmkms key show "$@" | awk -F '"' '/^pub_key / {key = $8} /^state +signing/ {print key}')
[ "$(wc -w <<<"$pub_key")" -eq 1 ] || fail "The replicas do not have exactly one signing key. Name the node's chain: $0 CHAIN"
entries=()
for replica in "${REPLICAS[@]}"; do
    line=$(peer_entry "$replica")
    entries+=("$replica#${line#*#}")
done

cat >relay.toml <<EOF
# The relays' config.toml, which apply.sh publishes. See "Relay settings" in docs/reference/REFERENCE.md.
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
