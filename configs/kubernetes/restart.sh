#!/usr/bin/env bash
# Restart the replicas one at a time, each only while the cluster can do without it.
#
# Usage: restart.sh [--ignore CHAIN...]
. "$(dirname "$0")/common.sh"

[ $# -eq 0 ] || [ "$1" = --ignore ] || fail "Usage: $0 [--ignore CHAIN...]"

# Every change to the keys creates a Secret whose name ends in kustomize's hash, and leaves the previous one in the cluster.
delete_old_secrets() {
    local in_use secrets secret
    in_use=$(field statefulset,pod '{..secretName}')
    secrets=$(field secret '{.items[*].metadata.name}')
    for secret in $secrets; do
        if [[ $secret =~ ^cmkms-[245-9bcdfghkmt]{10}$ && " $in_use " != *" $secret "* ]]; then
            kube delete secret "$secret"
        fi
    done
}

# Do not start what cannot be finished. A machine can also be cordoned along the way, so each pod is checked again.
for replica in "${REPLICAS[@]}"; do
    require_schedulable "$replica"
done
wait_for_replicas "${@:2}"
for replica in "${REPLICAS[@]}"; do
    require_schedulable "$replica"
    kube delete pod "$replica"
    wait_for_replicas "${@:2}"
done
delete_old_secrets
echo "All replicas have restarted."
