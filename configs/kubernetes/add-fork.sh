#!/usr/bin/env bash
# Prepare a hard fork: add a chain with another chain's key and settings, and restart the replicas.
#
# Usage: add-fork.sh OLD_CHAIN NEW_CHAIN
. "$(dirname "$0")/common.sh"

[ $# -eq 2 ] || fail "Usage: $0 OLD_CHAIN NEW_CHAIN"
old=$1 new=$2

# Give the new chain a copy of each replica's share.
copy_shares() {
    local nodes pod output
    nodes=$(grep '^validator_addr' <<<"$table" | grep -oE '[a-z]+://[^"]+' | sed 's/^/--validator-addr=/')
    for pod in "${REPLICAS[@]}"; do
        # The command cannot edit the mounted config.toml, so even when all is well, it fails and prints the table instead.
        # shellcheck disable=SC2086 # These are several options.
        output=$(in_replica "$pod" cmkms chain add "$new" $nodes 2>&1) || [[ $output == *"[[chain]]"* ]] || fail "$pod: $output"
    done
}

wait_for_replicas
table=$(kube exec -i cmkms-0 -c cmkms -- python3 -c "$(<fork_table.py)" "$old" "$new" <config.toml)
if [ -n "$table" ]; then
    shared_keys=$(query cmkms-0 shared-keys)
    if cut -d ' ' -f 1 <<<"$shared_keys" | grep -qxF "$old"; then
        copy_shares
    fi
    printf '\n%s\n' "$table" >>config.toml
fi
./apply.sh
./restart.sh
