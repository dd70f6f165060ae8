#!/bin/sh
# Install the Debian or Ubuntu packages that the tests need, without starting or enabling their services. Requires root.
set -eu

# Each entry is PROGRAM:PACKAGE. A program from another source will do, because the distribution's package may conflict
# with it. Ubuntu has Chromium and kubectl only as snaps, but GitHub's runners come with both.
NEEDED="
cc:build-essential chromium:chromium git:git ip:iproute2 jq:jq kubectl:kubernetes-client mkfs.ext4:e2fsprogs nft:nftables
nginx:nginx npm:npm openssl:openssl prometheus:prometheus promtool:prometheus ps:procps rsync:rsync shellcheck:shellcheck
softhsm2-util:softhsm2 spin:spin ssh-keygen:openssh-client sudo:sudo systemd-analyze:systemd
wg-quick:wireguard-tools wireguard-go:wireguard-go
"
POLICY=/usr/sbin/policy-rc.d

missing=
for entry in $NEEDED; do
    command -v "${entry%:*}" >/dev/null || missing="$missing ${entry#*:}"
done
[ -n "$missing" ] || exit 0

# A package starts its service unless this policy forbids it.
if [ ! -e $POLICY ]; then
    trap 'rm -f $POLICY' EXIT
    trap 'exit 130' HUP INT TERM
    printf '#!/bin/sh\nexit 101\n' >$POLICY
    chmod 755 $POLICY
fi

echo "Installing$missing ..."
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
apt-get -qq update
# shellcheck disable=SC2086 # one word per package
apt-get -qq -o DPkg::Lock::Timeout=600 install --no-install-recommends --no-remove $missing

for package in $missing; do
    case $package in nginx | prometheus)
        systemctl --quiet disable "$package"
        # The host's own policy may have let it start.
        [ ! -d /run/systemd/system ] || systemctl stop "$package"
        ;;
    esac
done
