#!/usr/bin/env bash
# `make install`: build the current commit for this host, as for the archive, and run its installer. Without arguments for
# the installer, this installs only the program and its command, and touches no service.
# usage: [PYTHON=/path/to/python3.15] release/install_checkout.sh [ARGUMENTS OF install.sh]
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
    printf 'make install: %s\n' "$1" >&2
    exit 1
}

[ -e .git ] || fail "needs a git checkout. To install a release, run the install.sh in its archive"
[ "$EUID" = 0 ] || [ $# = 0 ] || fail "INSTALL_ARGS needs root; run it with sudo"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Under sudo, the checkout's owner does the build. Git refuses another user's repository, and the download cache is in it.
builder=()
if [ "$EUID" = 0 ] && [ ! -O . ]; then
    chown --reference=. "$work"
    builder=(runuser -u "$(stat -c %U .)" --)
fi

commit=$("${builder[@]}" git rev-parse --short HEAD)
echo "Building commit $commit, without any uncommitted changes ..."
"${builder[@]}" requirements/venv.sh "$work/tools"
"${builder[@]}" "$work/tools/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile \
    --require-hashes --only-binary :all: --no-deps -r requirements/build.txt
PROCESSORS=$(uname -m) "${builder[@]}" release/build.sh "$work/tools/bin/python" "$work/release" --unpacked

# The temporary directory may be mounted noexec.
installer() { sh "$work/release/install.sh" "$@"; }

if [ $# != 0 ]; then
    installer "$@"
elif [ "$EUID" = 0 ]; then
    installer /opt/cmkms
    echo "Installed in /opt/cmkms. No service was started or restarted; each uses this release from its next start."
else
    program=~/.local/cmkms
    command=~/.local/bin/cmkms
    installer "$program"
    mkdir -p ~/.local/bin
    [ -e "$command" ] || ln -sf "$program/bin/cmkms" "$command"
    echo "Installed in $program. No replica was started or restarted."
    [ "$(command -v cmkms)" -ef "$program/bin/cmkms" ] ||
        echo "To use it in this shell, run: export PATH=$program/bin:\$PATH"
fi
