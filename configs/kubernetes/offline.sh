#!/usr/bin/env bash
# Stop one replica, run a command in its home, and start the replica again, even if the command fails.
#
# Usage: offline.sh POD COMMAND...
. "$(dirname "$0")/common.sh"

[ $# -ge 2 ] || fail "Usage: $0 POD COMMAND..."
select_replica "$1"
stop_replica
# A command asks for confirmation only on a terminal.
[ -t 0 ] && terminal=true || terminal=false
kube exec --stdin --tty="$terminal" "$replica" -c stopped -- "${@:2}"
