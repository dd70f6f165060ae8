#!/usr/bin/env bash
# Admit a replica that has a new, empty volume to the cluster and to the relays. If this is interrupted, run it again.
#
# Usage: readmit.sh POD
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 POD"
select_replica "$1"

# replace_entry FILE PATTERN ENTRY: replace a quoted entry of a list, even one that has been commented out.
replace_entry() {
    grep -qE "\"$2\"" "$1" || fail "$1 has no entry that matches \"$2\". Add \"$3\", and run $0 again."
    sed -E -i.bak "s|(# *)?\"$2\"|\"$3\"|" "$1"
}

pin_peer() { replace_entry config.toml "${1%%=*}=[^\"]*" "$1"; }

# Succeed once the settings of every running relay contain a fingerprint. A relay that starts later reads them anyway.
relays_have() {
    local node pods pod running
    for node in "${NODES[@]}"; do
        pods=$(pods_of "$node") || return 1
        for pod in $pods; do
            running=$(field "$pod" '{.status.initContainerStatuses[?(@.name=="relay-1")].state.running}') || return 1
            [ -n "$running" ] || continue
            kube exec "$pod" -c relay-1 -- grep -qF "$1" /etc/cmkms-relay/config.toml 2>/dev/null || {
                echo "$pod does not have the new settings yet."
                return 1
            }
        done
    done
}

# A replica accepts a share only of the public key that it was given, so no single peer may choose that key.
shared_keys=$(query "${others[0]}" shared-keys)
confirmation=$(query "${others[1]}" shared-keys)
[ "$shared_keys" = "$confirmation" ] || fail "${others[0]} and ${others[1]} disagree about the keys. Compare their \`cmkms key show\`."

stop_replica
while read -r chain key; do
    [ -z "$chain" ] || in_stopped_replica "$replica" cmkms init --shares --chain-id "$chain" --public-key "$key"
done <<<"$shared_keys"

# Without a key file, with which to prove that they belong together, the replicas recognize each other by their fingerprints.
line=$(peer_entry "$replica" stopped)
pin_peer "$line"
for other in "${others[@]}"; do
    other_line=$(peer_entry "$other")
    pin_peer "$other_line"
done
[ ! -e relay.toml ] || replace_entry relay.toml "$replica#[0-9a-f]*" "$replica#${line#*#}"
./apply.sh "$replica"
start_replica
wait_until "$replica is running" query "$replica" shared-keys

in_each "${others[*]}" cmkms cluster add "$line" --yes --timeout "$TIMEOUT_SECONDS"
if [ -e relay.toml ]; then
    echo "relay.toml has been updated already, but can take two minutes to reach the relays."
    wait_until "the relays admit $replica" relays_have "${line#*#}"
fi
wait_for_replicas
echo "$replica is a member again."
