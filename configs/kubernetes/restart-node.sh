#!/usr/bin/env bash
# Restart a node's pod once its chain's other node, if any, is voting, and wait until it votes again.
#
# Usage: restart-node.sh NODE, where NODE is a Service that validator_addr lists for any chain.
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 NODE"
select_node "$1"
restart_node '{}'
wait_until "$pod has started" kube wait "$pod" --for=condition=Ready --timeout=5s
wait_until "$node is voting" ask "$asked" node-votes "$node"
