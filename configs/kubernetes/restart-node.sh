#!/usr/bin/env bash
# Restart a node's pod once the other node, if any, is voting, and wait until it votes again.
#
# Usage: restart-node.sh NODE
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 NODE"
select_node "$1"
restart_node '{}'
wait_until "$pod has started" kube wait "$pod" --for=condition=Ready --timeout=5s
wait_until "$node is voting" ask "$(running_replica)" node-votes "$node"
