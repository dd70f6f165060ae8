#!/bin/sh
# Create the virtual environment DIR with the first suitable Python, or explain what is missing and how to install it.
# An existing, working environment in DIR is left as it is.
# usage: [PYTHON=/path/to/python3.11] requirements/venv.sh DIR
set -eu

DIR=$1
NEW_ENOUGH='import sys; sys.exit(sys.version_info < (3, 11))'

new_enough() { command -v "$1" >/dev/null 2>&1 && "$1" -c "$NEW_ENOUGH" 2>/dev/null; }

fail() {
    printf '%s\n' "$@" >&2
    exit 1
}

if [ -e "$DIR/bin/python" ]; then
    new_enough "$DIR/bin/python" || fail \
        "cmkms: the Python in $DIR is older than 3.11 or does not start." \
        "  Remove that directory (rm -r $DIR) and run make again."
    "$DIR/bin/python" -m pip --version >/dev/null 2>&1 || fail \
        "cmkms: there is no pip in $DIR." \
        "  Remove that directory (rm -r $DIR) and run make again."
    exit 0
fi

found=
for candidate in ${PYTHON:-python3 python3.14 python3.13 python3.12 python3.11}; do
    if new_enough "$candidate"; then
        found=$candidate
        break
    fi
done
[ -n "$found" ] || fail \
    "cmkms: needs Python 3.11 or newer; tried: ${PYTHON:-python3 python3.14 python3.13 python3.12 python3.11}." \
    "  Debian 12, Ubuntu 24.04 and later: apt install python3 python3-venv" \
    "  Another location:                  make PYTHON=/path/to/python3.12 ..."

# Builds from source, such as pyenv's, are usually unoptimized. The distribution's build of that version is faster.
SERIES='import ensurepip, sys; print(sys.version_info[:2])'
UNOPTIMIZED='import sysconfig; print("--enable-optimizations" not in (sysconfig.get_config_var("CONFIG_ARGS") or ""))'
if [ -z "${PYTHON:-}" ] && [ "$("$found" -c "$UNOPTIMIZED")" = True ] &&
    series=$(/usr/bin/python3 -c "$SERIES" 2>/dev/null) && [ "$series" = "$("$found" -c "$SERIES" 2>/dev/null)" ]; then
    found=/usr/bin/python3
fi

"$found" -c 'import venv, ensurepip' 2>/dev/null || fail \
    "cmkms: $(command -v "$found") has no venv module." \
    "  On Debian and Ubuntu it is a separate package: apt install python3-venv"

"$found" -m venv "$DIR"
