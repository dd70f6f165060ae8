#!/usr/bin/env bash
# Give a replica a new, empty volume, provided that the other two are healthy and can sign without it.
#
# Usage: discard-volume.sh POD
. "$(dirname "$0")/common.sh"

[ $# -eq 1 ] || fail "Usage: $0 POD"
select_replica "$1"

wait_until "the cluster can lose $replica's volume" ask "${others[*]}" can-lose "$replica"
# The claim disappears only once its pod has, and the StatefulSet then recreates both.
kube delete pvc "home-$replica" --ignore-not-found --wait=false
kube delete pod "$replica" --ignore-not-found --timeout="${TIMEOUT_SECONDS}s"
