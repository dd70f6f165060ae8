#!/usr/bin/env bash
# Add the relays to a node's StatefulSet, or give them the replicas' image, and restart the node.
#
# Usage: add-relay.sh NODE
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 NODE"
case $1 in
"${NODES[0]}") other_node=${NODES[1]} ;;
"${NODES[1]}") other_node=${NODES[0]} ;;
*) fail "relay.toml is not meant for $1. Name one of: ${NODES[*]}" ;;
esac
select_node "$1"
secret=$(relay_secret "$node")
image=$(replica_image)

# The server would accept a pod without these, but the pod would never start.
kube get "secret/$secret" configmap/cmkms-relay >/dev/null || fail "Run ./init-relay.sh and ./apply.sh first. Nothing was changed."
for setting in runAsUser fsGroup; do
    [ -n "$(field "$workload" "{.spec.template.spec.securityContext.$setting}")" ] ||
        fail "$workload must set $setting in its pod's securityContext, so that the relays run as the node's user. Nothing was changed."
done

patch=$(sed "s|image: cmkms$|image: $image|; s|secretName: cmkms-relay,|secretName: $secret,|" relay-sidecars.yaml)

# One pod's anti-affinity keeps both apart, so the node that is already voting needs no change.
other_pod=$(pods_of "$other_node")
if [ -n "$other_pod" ]; then
    machine=$(field "$pod" '{.spec.nodeName}')
    other_machine=$(field "$other_pod" '{.spec.nodeName}')
    [ "$machine" != "$other_machine" ] || fail "$pod and $other_pod run on the same machine. Move $pod to another one. Nothing was changed."
    rule=requiredDuringSchedulingIgnoredDuringExecution
    apart='{"labelSelector":{"matchLabels":'$(field "service/$other_node" '{.spec.selector}')'},"topologyKey":"kubernetes.io/hostname"}'
    # A patch replaces this list, so it has to repeat the terms that the StatefulSet has.
    terms=$(field "$workload" "{range .spec.template.spec.affinity.podAntiAffinity.${rule}[*]}{@},{end}")
    [[ $terms == *"$apart"* ]] || terms+=$apart
    patch+=$'\n'"      affinity: {podAntiAffinity: {$rule: [$terms]}}"
fi

restart_node "$patch"
