#!/bin/sh
# Create the virtual environment DIR with the first suitable Python, or explain what is missing and how to install it.
# An existing, working environment in DIR is left as it is.
# usage: [PYTHON=/path/to/python3.15] requirements/venv.sh DIR
set -eu

DIR=$1
NEW_ENOUGH='import sys; sys.exit(sys.version_info < (3, 15))'

new_enough() { command -v "$1" >/dev/null 2>&1 && "$1" -c "$NEW_ENOUGH" 2>/dev/null; }

fail() {
    printf '%s\n' "$@" >&2
    exit 1
}

if [ -e "$DIR/bin/python" ]; then
    new_enough "$DIR/bin/python" || fail \
        "cmkms: the Python in $DIR is older than 3.15 or does not start." \
        "  Remove that directory (rm -r $DIR) and run make again."
    "$DIR/bin/python" -m pip --version >/dev/null 2>&1 || fail \
        "cmkms: there is no pip in $DIR." \
        "  Remove that directory (rm -r $DIR) and run make again."
    exit 0
fi

# Prefer a system-wide Python, as the installer does. Builds in a home directory, such as pyenv's, are usually unoptimized.
candidates=${PYTHON:-/usr/bin/python3.15 /usr/local/bin/python3.15 python3.15 python3}
found=
for candidate in $candidates; do
    if new_enough "$candidate"; then
        found=$candidate
        break
    fi
done
[ -n "$found" ] || fail \
    "cmkms: needs Python 3.15 or newer; tried: $candidates." \
    "  To install it, see docs/INSTALL.md#python." \
    "  If it is in another location, run: make PYTHON=/path/to/python3.15 ..."

"$found" -c 'import venv, ensurepip' 2>/dev/null || fail \
    "cmkms: $(command -v "$found") has no venv module." \
    "  Install it from the same source as that Python, or see docs/INSTALL.md#python."

"$found" -m venv "$DIR"
