#!/usr/bin/env bash
# Split a chain's key into shares. If this is interrupted, run it again.
#
# Usage: split-key.sh CHAIN
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 CHAIN"
chain=$1

wait_for_replicas
# A replica erases the whole keys on its volume, such as rotated ones, which it may do only if this directory has them all.
backed_up=--backed-up
keys=$(in_replica cmkms-0 cmkms key show "$chain" | awk -F '"' '/^pub_key / {print $8}')
for key in $keys; do
    has_key_file "$key" || backed_up=''
done

unsplit=''
for pod in "${REPLICAS[@]}"; do
    shared_keys=$(query "$pod" shared-keys)
    cut -d ' ' -f 1 <<<"$shared_keys" | grep -qxF "$chain" || unsplit+=" $pod"
done

# A replica gives shares only to the fingerprints that were approved in its own pod.
for pod in $unsplit; do
    select_replica "$pod"
    first=$(peer_entry "${others[0]}")
    second=$(peer_entry "${others[1]}")
    in_replica "$pod" cmkms cluster add "$first" "$second" --yes >/dev/null
done
in_each "$unsplit" cmkms cluster change "$chain" --shares --yes $backed_up --timeout "$TIMEOUT_SECONDS"
echo "The key for $chain is in shares. Remove the whole key as README.md describes."
