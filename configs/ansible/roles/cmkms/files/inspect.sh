#!/bin/sh
# Describe this host's cmkms installation as JSON, without changing anything.
# usage: inspect.sh HOME STAGED_HOME NODE_USER
home=$1 staged=$2 node_user=$3 relay=/var/lib/cmkms-relay

version_in() { sed -n 's|^/opt/cmkms-\([^/]*\).*|\1|p'; }

# Print the version that a service is running, which can differ from the installed one, or nothing if it is stopped.
running() {
    pid=$(systemctl show --property MainPID --value "$1")
    [ "$pid" = 0 ] || tr '\0' '\n' <"/proc/$pid/cmdline" | version_in | head -n 1 | grep . || echo 0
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
    if [ ! -e "$relay/identity_key.json" ] && ! grep -qs '^identity' "$relay/config.toml"; then echo empty
    elif [ -e "$relay/config.toml" ]; then echo complete
    else echo identity
    fi
}

cat <<END
{
  "has_venv": $(python3 -c 'import ensurepip' 2>/dev/null && echo true || echo false),
  "has_node_user": $(id -- "$node_user" >/dev/null 2>&1 && echo true || echo false),
  "installed": "$(/opt/cmkms/bin/cmkms version >/dev/null 2>&1 && readlink /opt/cmkms | version_in)",
  "replica": "$(running cmkms)",
  "home": "$(home_state)",
  "relay": "$(running cmkms-relay)",
  "relay_home": "$(relay_state)",
  "relay_pins": [$(sed -n 's/^[[:space:]]*#.*//; p' "$relay/config.toml" 2>/dev/null | grep -oiE '[0-9a-f]{64}' | sed 's/.*/"&"/' | paste -sd, -)]
}
END
