#!/bin/sh
# Describe this host and its cmkms installation as JSON, without changing anything.
# usage: inspect.sh HOME STAGED_HOME NODE_USER RELAY_IDENTITY
home=$1 staged=$2 node_user=$3 identity=$4 relay=/var/lib/cmkms-relay

# Each of these prints one member of the JSON object, on one line. The host may have neither jq nor a usable Python yet.
# usage: json_value NAME JSON, json_text NAME TEXT, json_list NAME <LINES, json_test NAME COMMAND...
json_value() { printf '"%s": %s\n' "$1" "$2"; }
json_text() { json_value "$1" "\"$(printf %s "$2" | tr -d '"\\')\""; }
json_list() { json_value "$1" "[$(sed 's/.*/"&"/' | paste -sd, -)]"; }
json_test() {
    name=$1
    shift
    if ("$@") >/dev/null 2>&1; then json_value "$name" true; else json_value "$name" false; fi
}

# Print the version in each path that lies in an installed release.
version_in() { sed -n 's|^/opt/cmkms-\([^/]*\).*|\1|p'; }

# systemd keeps restarting a service whose program is broken, unless an operator has stopped it.
is_restarting() { [ "$(systemctl is-active "$1")" = activating ]; }

restarting_units() {
    for unit in cmkms cmkms-relay; do
        if is_restarting $unit; then echo $unit; fi
    done
}

main_pid() { systemctl show --property MainPID --value "$1"; }

# Print the version that a service is running, which can differ from the installed one. Print 0 if the version is unknown, and
# nothing if the service is stopped.
running_version() {
    pid=$(main_pid "$1")
    if [ "$pid" = 0 ] || is_restarting "$1"; then return; fi
    version=$(tr '\0' '\n' <"/proc/$pid/cmdline" | version_in | head -n 1)
    echo "${version:-0}"
}

# An invited host is waiting for its settings, or has them but has never been activated as a member.
is_joining() {
    [ -e "$home/priv/join.json" ] || { [ -e "$home/priv/joined.json" ] && ! ls "$home"/priv/born/*.json >/dev/null 2>&1; }
}

home_state() {
    files=$(find "$home" -mindepth 1 -maxdepth 1 ! -name lost+found 2>/dev/null)
    if [ -z "$files" ]; then echo empty
    elif [ "$files" = "$staged" ]; then echo staged
    elif [ -e "$staged" ]; then echo unpacking
    elif is_joining; then echo joining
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

# Try the same Pythons as install.sh.
has_python() {
    for python in /usr/bin/python3.15 /usr/local/bin/python3.15 python3.15 python3; do
        "$python" -c 'import ensurepip, sys; sys.exit(sys.version_info[:2] != (3, 15))' 2>/dev/null && return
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

# Print the fingerprints in the relay's configuration, ignoring the lines that are commented out.
relay_pins() { sed 's/^[[:space:]]*#.*//' "$relay/config.toml" 2>/dev/null | grep -oiE '[0-9a-f]{64}'; }

least_free_mib() { df -Pm /opt /usr/local | awk 'NR > 1 { print $4 }' | sort -n | head -n 1; }

home_file_system() { stat -f -c %T "$home" 2>/dev/null || stat -f -c %T "$(dirname "$home")"; }

missing_tools() {
    for tool in tar gzip; do
        command -v $tool >/dev/null || printf '%s ' $tool
    done
}

describe_host() {
    [ ! -e /etc/os-release ] || . /etc/os-release
    json_text machine "$(machine)"
    json_text os_name "${NAME:-$ID} $VERSION_ID"
    json_text os_family "$ID $ID_LIKE"
    json_text architecture "$(uname -m)"
    json_text glibc "$(getconf GNU_LIBC_VERSION)"
    json_value free_mib "$(least_free_mib)"
    json_text file_system "$(home_file_system)"
    json_text missing_tools "$(missing_tools)"
    json_test has_python has_python
    json_test has_node_user id -- "$node_user"
}

describe_installation() {
    json_test has_foreign_unit has_foreign_unit
    json_test is_installed_manually test -d /opt/cmkms -a ! -L /opt/cmkms
    json_text installed "$(readlink /opt/cmkms | version_in)"
    json_test runs /opt/cmkms/bin/cmkms version
    restarting_units | json_list restarting
}

describe_replica() {
    json_text replica "$(running_version cmkms)"
    json_text replica_pid "$(main_pid cmkms)"
    json_text home "$(home_state)"
}

describe_relay() {
    json_text relay "$(running_version cmkms-relay)"
    json_text relay_home "$(relay_state)"
    json_text relay_user "$relay_user"
    json_text relay_id "$(relay_id | grep -xE '[0-9a-f]{40}')"
    relay_pins | json_list relay_pins
}

members=$(describe_host; describe_installation; describe_replica; describe_relay)
printf '{%s}\n' "$(printf '%s\n' "$members" | paste -sd, -)"
