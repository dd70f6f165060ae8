#!/usr/bin/env bash
# Give every running relay the replicas' image. A relay hands its connections to its pod's other relay before it restarts.
. "$(dirname "$0")/common.sh"

image=$(replica_image)

for node in "${NODES[@]}"; do
    pods=$(pods_of "$node")
    for pod in $pods; do
        for relay in relay-1 relay-2; do
            status=".status.initContainerStatuses[?(@.name==\"$relay\")]"
            restarts=$(field "$pod" "{$status.restartCount}")
            [ -n "$restarts" ] || fail "$pod has no container $relay."
            # The other relay must be able to take over.
            kube wait "$pod" --for=condition=Ready --timeout="${TIMEOUT_SECONDS}s"
            changed=$(kube set image "$pod" "$relay=$image")
            [ -z "$changed" ] || kube wait "$pod" --for="jsonpath={$status.restartCount}=$((restarts + 1))" --timeout="${TIMEOUT_SECONDS}s"
            kube wait "$pod" --for="jsonpath={$status.ready}=true" --timeout="${TIMEOUT_SECONDS}s"
        done
    done
done
