"""Disposable hosts for testing system-wide installation: an overlay over the real root. Requires root.

A host has no network unless it is given one. Its `disks` are real directories, because a guard refuses to run on an
overlay. There is no systemd: a fake `systemctl` starts, restarts and stops a service using its unit's `ExecStart`,
`User` and environment. It fails on any command or unit setting that is not listed here.
"""

import os
import shlex
import shutil
import subprocess
from pathlib import Path

_APPLIED = "Environment EnvironmentFile ExecStart User"
# Supervision and sandboxing, which the tests in tests/deploy/ansible exercise under a real systemd.
_LEFT_TO_SYSTEMD = """
After AmbientCapabilities CapabilityBoundingSet Description ExecStartPre Group KeyringMode LimitCORE LimitNOFILE
LockPersonality MemoryDenyWriteExecute MemorySwapMax NoNewPrivileges NotifyAccess OOMScoreAdjust PrivateDevices
PrivateTmp PrivateUsers ProtectClock ProtectControlGroups ProtectHome ProtectHostname ProtectKernelLogs
ProtectKernelModules ProtectKernelTunables ProtectProc ProtectSystem ReadWritePaths RemoveIPC Restart
RestartPreventExitStatus RestartSec RestrictAddressFamilies RestrictNamespaces RestrictRealtime RestrictSUIDSGID
StartLimitIntervalSec StateDirectory StateDirectoryMode SystemCallArchitectures SystemCallErrorNumber SystemCallFilter
TimeoutStartSec TimeoutStopSec Type UMask WantedBy Wants WatchdogSec WatchdogSignal
"""
UNIT_SETTINGS = (*_APPLIED.split(), *_LEFT_TO_SYSTEMD.split())

SYSTEMCTL = f"""#!/bin/sh
refuse() {{ echo "not emulated: $*" >&2; exit 1; }}
for name; do :; done
pid=/run/$name.pid
grep -qs '^State:.[^Z]' "/proc/$(cat "$pid" 2>/dev/null || echo none)/status" || rm -f "$pid"
case "$*" in
*is-active*) exec test -e "$pid" ;;
*is-enabled*) exec test -e "/run/$name.enabled" ;;
show*) cat "$pid" 2>/dev/null || echo 0; exit ;;
cat*) exec cat /usr/local/lib/systemd/system/$name.service /etc/systemd/system/$name.service.d/*.conf ;;
enable*) touch "/run/$name.enabled" ;;
disable*) rm -f "/run/$name.enabled" ;;
start* | stop* | restart* | *daemon-reload) ;;
*) refuse "$@" ;;
esac
case "$*" in
stop* | restart* | disable\\ --now*)
    if [ -e "$pid" ]; then kill "$(cat "$pid")" && tail --pid="$(cat "$pid")" -f /dev/null; fi
    rm -f "$pid"
    ;;
esac
case "$*" in
start* | restart* | enable\\ --now*)
    [ ! -e "$pid" ] || exit 0
    for unit in /lib/systemd/system /usr/local/lib/systemd/system /run/systemd/system /etc/systemd/system; do
        for file in $unit/$name.service $unit/$name.service.d/*.conf; do
            [ -e "$file" ] || continue
            unknown=$(grep '^ *[A-Za-z]' "$file" | grep -Ev '^({"|".join(UNIT_SETTINGS)})=') && refuse "$unknown"
            start=$(sed -n 's/^ExecStart=//p' "$file" | grep . || echo "$start")
            user=$(sed -n 's/^User=//p' "$file" | tail -n 1 | grep . || echo "$user")
            variables="$variables $(sed -n 's/^Environment=//p' "$file")"
            settings=$(sed -n 's/^EnvironmentFile=//p' "$file" | grep . || echo "$settings")
        done
    done
    as="setpriv --reuid=$user --regid=$(id -g "$user") --init-groups"
    # A service does not inherit the signals that the caller ignores.
    env --default-signal $variables $(cat $settings /dev/null) $as $start </dev/null >>"/run/$name.log" 2>&1 &
    echo $! >"$pid"
    ;;
esac
"""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
LIMIT_SECONDS = 300


def why_not_here():
    """Return the reason that disposable hosts are unavailable, or an empty string if they work."""
    if os.geteuid() != 0:
        return "mounts need root"
    if not all(shutil.which(program) for program in ("unshare", "nsenter", "runuser", "ip")):
        return "unshare, nsenter, runuser and ip are needed"
    return "" if "overlay" in Path("/proc/filesystems").read_text() else "this kernel has no overlay file system"


class Machine:
    """A disposable host, which exists for the duration of a `with` block.

    `disks` maps paths inside it to real files or directories. `network` is the PID of a process whose network namespace
    it joins.
    """

    def __init__(self, root, disks, network=None):
        self._root = root
        self._disks = disks
        self._network = ["unshare", "--net"] if network is None else ["nsenter", f"--net=/proc/{network}/ns/net"]

    def __enter__(self):
        """Mount the overlay in a namespace that disappears with its only process."""
        self._root.mkdir(parents=True, exist_ok=True)
        lines = [
            "ip link set lo up",
            f"mount -t tmpfs tmpfs {shlex.quote(str(self._root))}",
            f"cd {shlex.quote(str(self._root))}",
            "mkdir upper work merged",
            "mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work merged",
            *(f"mount --rbind /{name} merged/{name}" for name in ("dev", "proc")),
            "mkdir -p merged/run/systemd/system",
        ]
        for inside, disk in self._disks.items():
            make = "mkdir -p" if disk.is_dir() else "touch"
            lines += [f"{make} merged{inside}", f"mount --bind {shlex.quote(str(disk))} merged{inside}"]
        lines += ["echo mounted", "exec sleep infinity"]
        command = [*self._network, "unshare", "--mount", "--propagation", "private", "sh", "-ec", "\n".join(lines)]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout.readline() == "mounted\n"
        self.write("/usr/local/bin/systemctl", SYSTEMCTL)
        self.run("chmod", "+x", "/usr/local/bin/systemctl")
        return self

    def __exit__(self, *_):
        self.run("systemctl", "stop", "cmkms")
        self._process.kill()
        self._process.communicate()

    def words(self, *command, user="0:0", **environment):
        """Return a command line that runs `command` on this host."""
        root = ["nsenter", f"--target={self._process.pid}", "--mount", "--net"]
        root += ["chroot", f"--userspec={user}", f"--groups={user.partition(':')[2]}", str(self._root / "merged")]
        variables = ({"PATH": PATH, "HOME": "/root"} | environment).items()
        return [*root, "/usr/bin/env", "-i", *(f"{name}={value}" for name, value in variables), *map(str, command)]

    def run(self, *command, check=True, **how):
        """Run a command on this host and return its output."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        words = self.words(*command, **how)
        done = subprocess.run(words, text=True, timeout=LIMIT_SECONDS, check=False, **streams)
        assert done.returncode == 0 or not check, done.stdout
        return done.stdout

    def share(self, *paths):
        """Make the parent directories of these paths accessible to every user on this host."""
        folders = {folder for path in map(Path, paths) for place in (path, path.resolve()) for folder in place.parents}
        self.run("chmod", "o+rx", *folders)

    def write(self, path, text):
        """Write a file on this host."""
        subprocess.run(self.words("tee", path), input=text, stdout=subprocess.DEVNULL, text=True, check=True)
