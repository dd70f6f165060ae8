#!/bin/sh
# Describe this host and its cmkms installation as JSON, without changing anything.
# usage: inspect.sh HOME STAGED_HOME NODE_USER RELAY_IDENTITY
home=$1 staged=$2 node_user=$3 identity=$4 relay=/var/lib/cmkms-relay

version_in() { sed -n 's|^/opt/cmkms-\([^/]*\).*|\1|p'; }

holds() { if "$@" >/dev/null 2>&1; then echo true; else echo false; fi; }

# systemd keeps restarting a service whose program is broken, unless an operator has stopped it.
is_restarting() { [ "$(systemctl is-active "$1")" = activating ]; }

# Print the version that a service is running, which can differ from the installed one, or nothing if it is stopped.
running() {
    pid=$(systemctl show --property MainPID --value "$1")
    [ "$pid" = 0 ] || is_restarting "$1" || tr '\0' '\n' <"/proc/$pid/cmdline" | version_in | head -n 1 | grep . || echo 0
}

home_state() {
    files=$(find "$home" -mindepth 1 -maxdepth 1 ! -name lost+found 2>/dev/null)
    if [ -z "$files" ]; then echo empty
    elif [ "$files" = "$staged" ]; then echo staged
    elif [ -e "$staged" ]; then echo unpacking
    elif [ -e "$home/config.toml" ]; then echo complete
    else echo incomplete
    fi
}

relay_state() {
    if [ -e "$relay/config.toml" ]; then
        if [ -e "$relay/identity_key.json" ] || grep -q '^identity' "$relay/config.toml"; then echo complete; else echo empty; fi
    elif (cd "$relay" 2>/dev/null && [ -e "$identity" ]); then echo identity
    else echo empty
    fi
}

# Print the first supported Python that has the given module, in the order in which install.sh tries them.
python_with() {
    for python in /usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11; do
        "$python" -c "import $1, sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))" 2>/dev/null &&
            basename "$python" && return
    done
}

has_foreign_unit() { [ -e /etc/systemd/system/cmkms.service ] && ! grep -qF /opt/cmkms/bin/cmkms /etc/systemd/system/cmkms.service; }

# Unlike /etc/machine-id, the boot ID is not copied with a disk. Containers share it, but have their own root directories.
machine() { echo "$(cat /proc/sys/kernel/random/boot_id) $(stat -c %d:%i /)"; }

relay_user=$(stat -c %U "$relay" 2>/dev/null)
show_id() { runuser -u "$relay_user" -- /opt/cmkms/bin/cmkms relay --show-id --home "$relay" "$@"; }
relay_id() {
    case $(relay_state) in
    complete) show_id ;;
    identity) show_id --identity "$identity" ;;
    esac
}

[ ! -e /etc/os-release ] || . /etc/os-release
cat <<END
{
  "machine": "$(machine)",
  "os_name": "$(echo "${NAME:-$ID} $VERSION_ID" | tr -d '"\\')",
  "os_family": "$ID $ID_LIKE",
  "os_version": "$VERSION_ID",
  "architecture": "$(uname -m)",
  "glibc": "$(getconf GNU_LIBC_VERSION)",
  "free_mib": $(df -Pm /opt /usr/local | awk 'NR > 1 { print $4 }' | sort -n | head -n 1),
  "file_system": "$(stat -f -c %T "$home" 2>/dev/null || stat -f -c %T "$(dirname "$home")")",
  "missing_tools": "$(for tool in tar gzip; do command -v $tool >/dev/null || printf '%s ' $tool; done)",
  "python": "$(python_with os)",
  "has_venv": $(holds python_with ensurepip),
  "has_node_user": $(holds id -- "$node_user"),
  "has_foreign_unit": $(holds has_foreign_unit),
  "is_installed_manually": $(holds test -d /opt/cmkms -a ! -L /opt/cmkms),
  "installed": "$(readlink /opt/cmkms | version_in)",
  "runs": $(holds /opt/cmkms/bin/cmkms version),
  "restarting": [$(for unit in cmkms cmkms-relay; do is_restarting $unit && echo "\"$unit\""; done | paste -sd, -)],
  "replica": "$(running cmkms)",
  "replica_pid": "$(systemctl show --property MainPID --value cmkms)",
  "home": "$(home_state)",
  "relay": "$(running cmkms-relay)",
  "relay_home": "$(relay_state)",
  "relay_user": "$relay_user",
  "relay_id": "$(relay_id | grep -xE '[0-9a-f]{40}')",
  "relay_pins": [$(sed -n 's/^[[:space:]]*#.*//; p' "$relay/config.toml" 2>/dev/null | grep -oiE '[0-9a-f]{64}' | sed 's/.*/"&"/' | paste -sd, -)]
}
END
