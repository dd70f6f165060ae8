#!/usr/bin/env bash
# Give every running relay the replicas' image. A relay hands its connections to its pod's other relay before it restarts.
. "$(dirname "$0")/common.sh"

image=$(replica_image)
KUBELET_SECONDS=15 # How long the kubelet gets to notice a new image.

relay_status() { field "$pod" "{.status.initContainerStatuses[?(@.name==\"$1\")].$2}"; }

# Succeed if a relay is ready, or else print its state.
is_ready() {
    [ "$(relay_status "$1" ready)" != true ] || return 0
    relay_status "$1" state
    return 1
}

# has_restarted RELAY CONTAINER_ID
has_restarted() {
    local current
    current=$(relay_status "$1" containerID) && [ "$current" != "$2" ]
}

# upgrade RELAY OTHER_RELAY
upgrade() {
    local relay=$1 note=cmkms-outdated-$1 old_image outdated began
    old_image=$(field "$pod" "{.spec.initContainers[?(@.name==\"$relay\")].image}")
    [ -n "$old_image" ] || fail "$pod has no container $relay."
    # The pod as a whole may be unready, for example while the chain is halted.
    wait_until "$2 in $pod can take over" is_ready "$2"
    if [ "$old_image" != "$image" ]; then
        # Note which container has to go, so that a run after an interruption can tell whether it still has the old image.
        outdated=$(relay_status "$relay" containerID)
        kube annotate --overwrite "$pod" "$note=$outdated" >/dev/null
        kube set image "$pod" "$relay=$image"
    fi
    outdated=$(field "$pod" "{.metadata.annotations.$note}")
    began=$SECONDS
    until has_restarted "$relay" "$outdated" || ((SECONDS - began >= KUBELET_SECONDS)); do
        sleep 1
    done
    # Some versions of Kubernetes, such as 1.31.0, use a sidecar's new image only once it has exited. This fails if the relay is
    # stopping already, or takes the shell with it.
    has_restarted "$relay" "$outdated" || kube exec "$pod" -c "$relay" -- sh -c 'kill 1' 2>/dev/null || true
    wait_until "$relay in $pod has restarted" has_restarted "$relay" "$outdated"
    wait_until "$relay in $pod is ready" is_ready "$relay"
}

for node in "${NODES[@]}"; do
    pods=$(pods_of "$node")
    for pod in $pods; do
        upgrade relay-1 relay-2
        upgrade relay-2 relay-1
    done
done
