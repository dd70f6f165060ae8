"""Disposable servers that boot the real systemd on an overlay over this host's root, joined by a private network.

Each server has its own mount, PID, network, UTS, IPC and cgroup namespaces, and sees /sys and /proc/sys read-only. Its
/var/lib is a real directory, because a guard refuses to run on an overlay. Requires root.
"""

import os
import shutil
import subprocess
import uuid
from contextlib import ExitStack
from pathlib import Path

from tests.support.machines import inside
from tests.support.packaging import machine
from tests.support.timeouts import wait_until

SYSTEMD = Path("/lib/systemd/systemd")
_COMMAND_SECONDS = 300
_BOOT_SECONDS = 30
_NO_METADATA = "AWS_EC2_METADATA_DISABLED=true"

# Deleting every enabled unit and generator keeps the real host's services from starting inside the server.
_BOOT = f"""
mount -t tmpfs tmpfs root
mkdir root/upper root/work root/merged
mount -t overlay overlay -o lowerdir=/,upperdir=root/upper,workdir=root/work root/merged
mount --bind disk root/merged/var/lib
cd root/merged
for name in dev run tmp; do mount -t tmpfs -o mode=755 tmpfs $name; done
chmod 1777 tmp
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/ptmx dev
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
pivot_root . mnt
umount --lazy /mnt
cd /lib/systemd
rm -rf /etc/fstab /etc/systemd/system/* system/*.wants system/*audit.socket system-generators
mkdir /etc/systemd/system/sysinit.target.wants
ln -s /lib/systemd/system/systemd-journald.service /etc/systemd/system/sysinit.target.wants
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo "$1" >/etc/hostname
rm -f /etc/resolv.conf
printf '[Manager]\\nDefaultEnvironment={_NO_METADATA}\\n' >/etc/systemd/system.conf
exec env -i container=test {SYSTEMD} --unit=multi-user.target
"""


def why_unavailable():
    """Return the reason that servers cannot be created here, or an empty string if they can."""
    if reason := machine.why_not_here():
        return reason
    if not SYSTEMD.exists():
        return "systemd is not installed"
    cgroup = _own_cgroup()
    return "" if cgroup and os.access(cgroup, os.W_OK) else "no writable cgroup v2 hierarchy"


def _own_cgroup():
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    own = Path("/proc/self/cgroup").read_text().splitlines()[-1].removeprefix("0::/")
    return next((Path(where) / own for _, where, kind, *_ in mounts if kind == "cgroup2"), None)


class Server:
    """A running server. `directory` holds its disk."""

    def __init__(self, directory, name, address):
        self.name = name
        self.address = address
        self.disk = directory / "disk"
        self.disk.mkdir(parents=True)
        (directory / "root").mkdir()
        self._cgroup = _own_cgroup() / f"cmkms-test-{uuid.uuid4().hex}"
        self._cgroup.mkdir()
        namespaces = ("--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup")
        # The death signals take the server down even if the test process is killed.
        unshare = ("setpriv", "--pdeathsig=KILL", "unshare", *namespaces, "--kill-child", "sh", "-ec", _BOOT, "-", name)
        enter_cgroup = ("sh", "-ec", 'echo $$ >"$0/cgroup.procs"; exec "$@"', self._cgroup)
        self._process = subprocess.Popen([*enter_cgroup, *unshare], cwd=directory, stdin=subprocess.DEVNULL)
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children")
        wait_until(children.read_text, _BOOT_SECONDS, f"{name} starts")
        self.pid = int(children.read_text())
        self.root = Path(f"/proc/{self.pid}/root")
        comm = Path(f"/proc/{self.pid}/comm")
        wait_until(lambda: comm.read_text() == "systemd\n", _BOOT_SECONDS, f"systemd runs on {name}")
        state = ("systemctl", "is-system-running")
        wait_until(lambda: self.run(*state, check=False) == "running\n", _BOOT_SECONDS, f"{name} boots")

    @property
    def login(self):
        """The prefix that runs a command as root on this server, with a clean environment."""
        variables = (f"PATH={machine.PATH}", "HOME=/root", _NO_METADATA)
        return ["nsenter", f"--target={self.pid}", "--all", "env", "-i", *variables]

    def run(self, *command, check=True, stdin=""):
        """Run a command on this server and return its output."""
        streams = {"input": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        words = [*self.login, *map(str, command)]
        done = subprocess.run(words, text=True, timeout=_COMMAND_SECONDS, check=False, **streams)
        assert done.returncode == 0 or not check, f"{self.name}: {command}\n{done.stdout}"
        return done.stdout

    def path(self, name):
        """Return the path at which the test can access a file on this server."""
        return self.root / name.lstrip("/")

    def drop_replies(self, port, to):
        """Make a TCP port look firewalled to another server."""
        self.run("ip", "rule", "add", "to", to.address, "ipproto", "tcp", "sport", port, "blackhole")

    def destroy(self):
        """Cut the power and discard the disk."""
        self._process.kill()
        self._process.wait()
        if self._cgroup.exists():
            events = self._cgroup / "cgroup.events"
            wait_until(lambda: "populated 0" in events.read_text(), _BOOT_SECONDS, f"{self.name} stops")
            for cgroup, _, _ in os.walk(self._cgroup, topdown=False):
                Path(cgroup).rmdir()
            shutil.rmtree(self.disk)


class Network(ExitStack):
    """A switch in its own network namespace. Its servers are destroyed on exit."""

    def __init__(self, directory):
        super().__init__()
        self._directory = directory
        self._count = 0
        self.servers = {}

    def __enter__(self):
        script = "ip link add name switch up type bridge; echo ready; exec cat"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._switch = self.enter_context(subprocess.Popen(["unshare", "--net", "sh", "-ec", script], **pipes))
        assert self._switch.stdout.readline() == b"ready\n"
        return self

    def add(self, name, address):
        """Boot an empty server, which replaces any earlier one of that name."""
        link = inside(self._switch.pid, "ip", "link")
        if name in self.servers:
            self.servers[name].destroy()
            # Any socket that is still open keeps the old network stack alive, and it would answer for the replacement.
            subprocess.run([*link, "delete", f"to-{name}"], check=False, stderr=subprocess.DEVNULL)
        self._count += 1
        server = self.servers[name] = Server(self._directory / f"{self._count}-{name}", name, address)
        self.callback(server.destroy)
        # A replacement has the same MAC address, so that it need not wait for its neighbors' ARP caches to expire.
        mac = "02:00:" + bytes(map(int, address.split("."))).hex(":")
        cable = f"name to-{name} up master switch type veth peer name eth0 address {mac} netns {server.pid}"
        subprocess.run([*link, "add", *cable.split()], check=True)
        server.run("sh", "-ec", f"ip address add {address}/24 dev eth0; ip link set eth0 up")
        return server
