#!/bin/sh
# Install this release offline, next to any existing ones, and switch a symlink to it.
#
#   install.sh            As root: install /opt/cmkms, the cmkms command and the cmkms service. If /var/lib/cmkms holds a
#                         home that has never run, start its replica. If it is empty, copy a home there and run this again.
#   install.sh --join INVITATION OPTIONS...
#                         Also create that home with `cmkms init --join INVITATION OPTIONS...`, and start its replica.
#   install.sh --service HOME
#                         As root: install the cmkms service for an existing home such as ~/.cmkms, to run as its owner.
#                         Start the replica, unless it has been activated.
#   install.sh --upgrade  As root: install, and restart this host's replica or key server, provided that all the others
#                         are healthy. Then wait until the cluster is healthy again.
#   install.sh --relay USER OPTIONS...
#                         As root, on the host of a node that runs as USER: install the cmkms-relay service with the given
#                         `cmkms relay` options (docs/INSTALL.md). For another node on this host, add
#                         `--home /var/lib/cmkms-relay-PORT`. Without USER, upgrade and restart the existing relays.
#   install.sh --kms-server NUMBER URL
#                         As root: install the kms-server service, a key server for application secrets (docs/secrets),
#                         print its entry for the shared configuration file, and create its recovery key if it has none.
#   install.sh DIR        As any user: install only the program, as DIR/bin/cmkms.
#
# Every installation has a copy of this script, such as /opt/cmkms/install.sh, which works without the archive.
set -eu
umask 022

here=$(dirname "$(realpath "$0")")
version=$(basename "$here"/wheels/cmkms-*.whl -py3-none-any.whl)
version=${version#cmkms-}
program=/opt/cmkms
home=/var/lib/cmkms
owner=cmkms
relay=/var/lib/cmkms-relay
secrets=/var/lib/kms-server
recovery=/var/lib/kms-server-recovery
settings=/etc/kms-server
# This is in sudo's path everywhere, whereas /usr/local/bin is not on RHEL and its derivatives.
command=/usr/bin/cmkms
# The Go CometKMS uses the same unit name.
unit=/etc/systemd/system/cmkms.service
# `install.sh --service` writes this, and the other forms then follow it to the replica.
drop_in=$unit.d/home.conf
if [ -r "$drop_in" ]; then
    home=$(sed -n 's/^ExecStart=.* --home //p' "$drop_in")
    owner=$(sed -n 's/^User=//p' "$drop_in")
fi

fail() {
    printf 'install.sh: %s\n' "$1" >&2
    exit 1
}

# Prefer the system's Python, because the service cannot run one from a user's home directory.
find_python() {
    for python in ${PYTHON:-/usr/bin/python3.15 /usr/local/bin/python3.15 python3.15 python3}; do
        "$python" -c 'import ensurepip, sys; sys.exit(sys.version_info[:2] != (3, 15))' 2>/dev/null && return
    done
    fail "needs Python 3.15 with its venv module, so nothing was changed. To install it, see $here/docs/INSTALL.md#python"
}

# Print the hash of our own wheel. The other entries depend on the architectures that a release was built for.
build_of() { sed -n '/^cmkms==/{n;p;}' "$1/requirements.txt"; }

# Keep what this script needs, so that the installation can add a service or repair itself without the archive.
keep_release() {
    kept=$1/release
    [ "$(realpath -m "$kept")" != "$here" ] || return 0
    rm -rf "$kept"
    mkdir -p "$kept/configs"
    cp -R "$here/install.sh" "$here/requirements.txt" "$here/wheels" "$here/docs" "$kept"
    find "$here/configs" -maxdepth 1 -name '*.service' -exec cp -t "$kept/configs" {} +
    chmod -R a+rX "$kept"
    ln -sfn release/install.sh "$1/install.sh"
}

# requirements.txt is copied last, so its presence marks a complete installation, unless the system's Python has changed.
# A replica may be running from this directory.
install_program() {
    if [ -e "$1/requirements.txt" ] && "$1/bin/cmkms" version >/dev/null 2>&1; then
        [ "$(build_of "$here")" = "$(build_of "$1")" ] ||
            fail "$1 contains a different build of $version; remove it first, provided that no replica is running from it"
        return
    fi
    [ "$(realpath -m "$1")" != "$here" ] ||
        fail "the program would be installed in $1, where the archive is unpacked; move that directory and try again"
    find_python
    # Keep the modules of an earlier Python, because a running replica may still load them.
    rm -rf "$1/requirements.txt" "$1/lib/python3.15"
    # venv would keep the links to a Python that has been removed.
    rm -f "$1"/bin/python*
    "$python" -I -m venv "$1"
    "$1/bin/python" -I -m pip --isolated --disable-pip-version-check install --quiet --no-index --only-binary :all: \
        --require-hashes --find-links "$here/wheels" -r "$here/requirements.txt"
    "$1/bin/cmkms" version
    keep_release "$1"
    cp "$here/requirements.txt" "$1"
}

# On arm64, the archive lacks a library that key servers need. The command's own error explains how to build it, and
# install_program keeps the result. The check runs unprivileged, because root could also read a library that the service cannot.
require_key_server_support() {
    runuser -u nobody -- "$program-$version/bin/cmkms" kms-server --help >/dev/null ||
        fail "a key server would not start with this release, so no service was changed. Fix the error above, and try again"
}

# All services run the program behind the link, so upgrading a replica or a relay also affects a key server's next start.
protect_key_server() {
    if in_use kms-server; then require_key_server_support; fi
}

running() { systemctl --quiet is-active "$1" 2>/dev/null; }

in_use() { running "$1" || systemctl --quiet is-enabled "$1" 2>/dev/null; }

turn_link() {
    ln -sfn "$1" "$2.new"
    mv -T "$2.new" "$2"
}

# Make this release the current one in /opt. If it came from an installation without root, point that installation's link
# at /opt as well, so that its owner's command follows every upgrade. A replica that runs from there keeps its files.
select_release() {
    turn_link "$program-$version" "$program"
    origin=${here%-"$version"/release}
    if [ -L "$origin" ] && [ "$(realpath "$origin")" != "$(realpath "$program")" ]; then
        turn_link "$program" "$origin"
    fi
}

link_command() {
    # On some systems /usr is read-only, except for /usr/local.
    ln -s "$program/bin/cmkms" "$command" 2>/dev/null || [ -e "$command" ] ||
        ln -s "$program/bin/cmkms" /usr/local/bin/cmkms 2>/dev/null || true
    for found in "$command" /usr/local/bin/cmkms; do
        [ ! -e "$found" ] || [ "$(readlink "$found")" = "$program/bin/cmkms" ] ||
            echo "$found is a different program and was left in place; cmkms is at $program/bin/cmkms"
    done
}

as_replica() { runuser -u "$owner" -- "$program/bin/cmkms" "$@"; }

# Once a replica has been activated, the operator may have stopped it because the key now signs elsewhere.
is_member() { [ -n "$(ls -A "$home/priv/born" 2>/dev/null)" ]; }

# A new replica is inactive, so it must not compete with another signer for the node. Port 9440 belongs to the relay.
displacement_warning() {
    nodes=$(as_replica config show --home "$home" 2>/dev/null | grep -E '(^| )validator_addr ' |
        grep -oE '(tcp|noise|unix)://[^", ]+' | grep -v ':9440$' | paste -sd ' ' -)
    [ -z "$nodes" ] || printf '%s\n' "Warning: do not run this replica while another signer serves the node at $nodes." \
        "A node takes the first signer that connects, so after a restart it could get an inactive replica and miss blocks." \
        "Stop the other signer first, or point validator_addr at a relay on port 9440" \
        "(see docs/MIGRATING.md#running-beside-the-old-signer)."
}

# This uses the installed release, which is the one that the replica runs, both before the upgrade and after it.
all_well() {
    as_replica cluster wait --home "$home" --all --skip-inactive --timeout "$1"
}

# Run a `kms-server` command of the new release, with the service's settings.
key_server() (
    set -a
    KMS_CONFIG=$settings/kms.toml
    . "$settings/environment"
    exec "$program-$version/bin/cmkms" kms-server "$@"
)

# The Debian package installs the unit and the command itself. An operator's unit in /etc overrides both locations.
install_unit() {
    if [ -e "$here/configs/$1.service" ]; then
        install -D -m 0644 "$here/configs/$1.service" "/usr/local/lib/systemd/system/$1.service"
        link_command
    fi
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
}

make_account() {
    getent passwd cmkms >/dev/null ||
        useradd --system --user-group --home-dir "$home" --no-create-home --shell /usr/sbin/nologin cmkms
    install -d -o cmkms -g cmkms -m 0700 "$home"
    # If root copied the home here, hand it over to the service user.
    if [ "$(stat -c %u "$home/config.toml" 2>/dev/null)" = 0 ]; then chown -R cmkms:cmkms "$home"; fi
}

make_service() {
    [ -e "$drop_in" ] || make_account
    install_unit cmkms
}

# Set `home` and `owner` for `install.sh --service`, unless the service could not or must not run that home.
choose_home() {
    [ -e "$1/config.toml" ] || fail "--service $1: there is no config.toml; specify the home that \`cmkms init\` created"
    chosen=$(realpath "$1")
    case $chosen in
    *[!A-Za-z0-9/._+@-]*) fail "--service $1: a unit cannot name this path; use only letters, digits and /._+@-" ;;
    /tmp/* | /var/tmp/*) fail "--service $1: the service cannot see temporary directories; move the home" ;;
    esac
    [ "$chosen" = "$home" ] || [ ! -e "$home/config.toml" ] ||
        fail "the cmkms service belongs to the replica in $home, so nothing was changed"
    home=$chosen
    owner=$(stat -c %U "$home")
}

# The bundled unit hides all home directories. This replica can read its user's files, but write only to its own home.
# The "-" lets cmkms report a home that has been deleted, where systemd would retry forever.
write_drop_in() {
    mkdir -p "$unit.d"
    cat >"$drop_in.new" <<END
# Written by install.sh --service. Use \`systemctl edit cmkms\` for local changes.
[Service]
User=$owner
Group=
ExecStart=
ExecStart=$program/bin/cmkms start --home $home
StateDirectory=
ProtectHome=read-only
ReadWritePaths=-$home
END
    mv "$drop_in.new" "$drop_in"
}

start_replica() {
    if [ -d /run/systemd/system ]; then
        systemctl enable --now --quiet cmkms
        echo "The replica is running. To check it: sudo -u $owner cmkms status --home $home"
    else
        echo "systemd is not running. Start the replica as the $owner user: cmkms start --home $home"
    fi
}

# The output of `cmkms init` has the operator's next step, so nothing is printed after it.
join_cluster() {
    starts=
    if is_member; then
        echo "The replica in $home is already a member, so it is not started or restarted."
    elif [ -d /run/systemd/system ]; then
        starts=yes
    else
        start_replica
    fi
    as_replica init --home "$home" --join "$@"
    [ -z "$starts" ] || start_replica >/dev/null
}

# Set `relay` to the home that the options name, if any. Each relay's service has the name of its home.
choose_relay() {
    while [ $# != 0 ]; do
        case $1 in
        --home) relay=${2:-} ;;
        --home=*) relay=${1#*=} ;;
        esac
        shift
    done
    printf '%s\n' "$relay" | grep -qxE '/var/lib/cmkms-relay(-[0-9]+)?' ||
        fail "--home: a relay's service needs /var/lib/cmkms-relay or, for an additional node, /var/lib/cmkms-relay-PORT"
}

# Print the relays' services, except for any that was disabled and could displace the signer that its node has now.
relays_in_use() {
    for candidate in "$relay" "$relay"-[0-9]*; do
        name=${candidate##*/}
        if in_use "$name"; then echo "$name"; fi
    done
}

# The relay runs as the node's user, which has access to the node's socket.
make_relay() {
    user=$1
    shift
    id "$user" >/dev/null 2>&1 || fail "--relay $user: no such user; specify the user that runs the node"
    install -d -m 0700 "$relay"
    chown -R "$user:" "$relay"
    runuser -u "$user" -- "$program/bin/cmkms" relay --save --home "$relay" "$@"
    service=${relay##*/}
    drop_ins=/etc/systemd/system/$service.service.d
    mkdir -p "$drop_ins"
    printf '[Service]\nUser=%s\n' "$user" >"$drop_ins/user.conf"
    [ "$service" = cmkms-relay ] || cat >"$drop_ins/home.conf" <<END
[Service]
ExecStart=
ExecStart=$program/bin/cmkms relay --home $relay
StateDirectory=
StateDirectory=$service
END
}

# Tell the relay in this service to hand over to the other one, and wait until it has exited.
hand_over() {
    pid=$(systemctl show --property MainPID --value "$1")
    [ "$pid" = 0 ] || { kill -USR1 "$pid" && timeout 30 tail --pid="$pid" --sleep-interval=0.1 -f /dev/null; }
}

# A temporary copy of the service holds the connections while the relay restarts under its new unit, so nobody
# reconnects. Neither relay is stopped unless the other one is running.
restart_relay() (
    trap '' HUP INT TERM
    standby=$1-standby
    standby_unit=/run/systemd/system/$standby.service
    if running "$1"; then
        hand_over "$standby" # A failed upgrade may have left it running.
        { systemctl cat "$1" && printf '\n[Service]\nRestart=no\n'; } >"$standby_unit"
        systemctl daemon-reload
        systemctl start "$standby" || fail "the new relay does not start, so the old one was left running. See: journalctl -u $standby"
        hand_over "$1"
    fi
    systemctl start "$1" || fail "the relay does not start. See journalctl -u $1, then run install.sh --relay again"
    if [ -e "$standby_unit" ]; then
        hand_over "$standby"
        rm "$standby_unit"
        systemctl daemon-reload
    fi
)

# An additional relay's unit is a copy of the first one's, and its drop-ins give it its own user and home.
run_relay() {
    if [ "$1" != cmkms-relay ]; then
        mkdir -p /usr/local/lib/systemd/system
        systemctl cat cmkms-relay >"/usr/local/lib/systemd/system/$1.service"
        systemctl daemon-reload
    fi
    systemctl enable "$1"
    restart_relay "$1"
    echo "The relay is running. To see its log: journalctl -u $1"
}

make_key_server() {
    getent passwd kms-server >/dev/null ||
        useradd --system --user-group --home-dir "$secrets" --no-create-home --shell /usr/sbin/nologin kms-server
    install -d -o kms-server -g kms-server -m 0700 "$secrets"
    mkdir -p "$settings"
    [ -e "$settings/environment" ] || printf 'KMS_NODE_ID=%s\n' "$1" >"$settings/environment"
    install_unit kms-server
    echo "Add this to the configuration file that all key servers share:"
    # The recovery key goes to the working directory, which must be on disk and writable for the service's user.
    install -d -o kms-server -g kms-server -m 0700 "$recovery"
    (cd "$recovery" && runuser -u kms-server -- "$program/bin/cmkms" kms-server entry --home "$secrets" --node-id "$1" --url "$2")
    echo "Copy that file to $settings/kms.toml on each server, and start them with: systemctl enable --now kms-server"
}

usage() {
    fail "usage: install.sh [--join INVITATION OPTIONS... | --service HOME | --upgrade | --relay USER OPTIONS... | --kms-server NUMBER URL | DIR]"
}

install_to_directory() {
    if [ -e "$1" ] && [ ! -L "$1" ]; then fail "$1 already exists; specify a new directory"; fi
    mkdir -p "$(dirname "$1")"
    program=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
    install_program "$program-$version"
    [ "$program" != /opt/cmkms ] || protect_key_server
    turn_link "$program-$version" "$program"
    [ "$program" != /opt/cmkms ] || link_command
}

# Check the arguments, and handle the forms that do not need root.
case ${1:-} in
"") [ $# = 0 ] || usage ;;
--upgrade) [ $# = 1 ] || usage ;;
--join) [ $# -ge 2 ] || usage ;;
--service) [ $# = 2 ] || usage ;;
--relay) ;;
--kms-server) [ $# = 3 ] || usage ;;
-h | --help)
    [ $# = 1 ] || usage
    sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
    exit
    ;;
-* | upgrade) usage ;; # A mistyped option must not become the name of a directory.
*)
    [ $# = 1 ] || usage
    install_to_directory "$1"
    exit
    ;;
esac

[ "$(id -u)" = 0 ] || fail "needs root; to install only the program as another user, run: install.sh DIR"
if [ "${1:-}" = --relay ]; then
    shift
    choose_relay "$@"
    services=
    if [ $# = 0 ]; then
        services=$(relays_in_use)
        [ -n "$services" ] || [ -e "$relay/config.toml" ] ||
            fail "--relay USER OPTIONS...: pass the options that \`cmkms cluster init\` printed"
    fi
    install_program "$program-$version"
    protect_key_server
    select_release
    if [ $# != 0 ]; then make_relay "$@"; fi
    install_unit cmkms-relay
    if [ -d /run/systemd/system ]; then
        for service in ${services:-${relay##*/}}; do run_relay "$service"; done
    fi
    exit
fi
if [ "${1:-}" = --kms-server ]; then
    install_program "$program-$version"
    require_key_server_support
    select_release
    make_key_server "$2" "$3"
    exit
fi
if [ -e "$unit" ] && ! grep -qF "$program/bin/cmkms" "$unit"; then
    fail "$unit starts a different program; rename that service first, or install only the program: install.sh DIR"
fi
if [ "${1:-}" = --join ] && [ -e "$drop_in" ]; then
    fail "the cmkms service belongs to the replica in $home. If that replica is gone for good, remove $drop_in and try again"
fi
if [ "${1:-}" = --service ]; then choose_home "$2"; fi
install_program "$program-$version"
protect_key_server

if [ "${1:-}" = --upgrade ]; then
    # Unless this host runs a key server, expect a replica, and fail below if it is not running.
    if running kms-server; then has_server=yes; else has_server=; fi
    if [ -z "$has_server" ] || running cmkms; then has_replica=yes; else has_replica=; fi
    [ -z "$has_replica" ] || all_well 10 ||
        fail "not restarted: all replicas must be healthy first, so that the others keep signing"
    [ -z "$has_server" ] || key_server check ||
        fail "not restarted: the new release would not start with this configuration. It is $program-$version/bin/cmkms"
    [ -z "$has_server" ] || key_server wait --timeout 10 ||
        fail "not restarted: all key servers must have a share and the same file first, because serving secrets requires a threshold"
    before=$(readlink "$program") || {
        # In a manual installation, this path is the environment itself rather than a symlink.
        before=$program-before
        mv -T "$program" "$before"
    }
    select_release
    if [ -n "$has_replica" ]; then
        # A release needs its own unit. For example, the watchdog would keep killing one that does not ping it.
        own_unit=/usr/local/lib/systemd/system/cmkms.service
        restore_unit=
        if cp "$own_unit" "$before/" 2>/dev/null; then
            restore_unit="cp $before/cmkms.service $own_unit && systemctl daemon-reload && "
        fi
        make_service
        { systemctl restart cmkms && all_well 120; } ||
            fail "not all replicas are healthy. To roll back: ln -sfn $before $program && ${restore_unit}systemctl restart cmkms"
    fi
    if [ -n "$has_server" ]; then
        install_unit kms-server
        { systemctl restart kms-server && key_server wait --timeout 120; } ||
            fail "not all key servers have a share. To roll back: ln -sfn $before $program && systemctl restart kms-server"
    fi
    exit
fi

[ -L "$program" ] || [ ! -e "$program" ] || fail "$program was installed manually; run install.sh --upgrade to take it over"
select_release
if [ "${1:-}" = --service ]; then write_drop_in; fi
make_service
if [ "${1:-}" = --join ]; then
    shift
    join_cluster "$@"
elif [ "${1:-}" = --service ]; then
    if is_member; then
        echo "The replica in $home has been activated, so it was not started or restarted."
        echo "To run it as the service, stop any \`cmkms start\` of your own, and run: sudo systemctl enable --now cmkms"
    else
        start_replica
    fi
elif [ ! -e "$home/config.toml" ]; then
    echo "To add this host to a cluster, run: sudo $program/install.sh --join INVITATION"
    echo "Or copy this replica's home to $home, and run the installer again to start the replica."
elif [ -e "$home/data/@lock" ]; then
    # The operator may have stopped it because the key now signs elsewhere.
    echo "The replica in $home has run before, so it was not started or restarted."
else
    displacement_warning >&2
    start_replica
fi
