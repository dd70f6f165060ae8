#!/usr/bin/env bash
# Restart the replicas without a chain that you have deleted from config.toml. After a hard fork, also erase that chain's key
# shares: they are no longer renewed, so a thief could collect them at leisure. The last shares of a key are never erased.
#
# Usage: remove-chain.sh CHAIN
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 CHAIN"

./apply.sh
./restart.sh --ignore "$1"
for replica in "${REPLICAS[@]}"; do
    files=$(query "$replica" redundant-shares "$1")
    # shellcheck disable=SC2086 # These are several paths.
    [ -z "$files" ] || in_replica "$replica" shred -u $files
done
