"""The deployment that the example inventory describes: three signer hosts and a validator host.

The real `ansible-playbook` runs on this host. In place of SSH, it uses a script that enters the server's namespaces.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.chain.manual import filled, with_validator_addr
from tests.deploy.ansible.chain import HOME, SECONDS, UNIT
from tests.deploy.ansible.servers import Network
from tests.support.timeouts import wait_until

ANSIBLE = Path(__file__).resolve().parents[3] / "configs" / "ansible"
REPLICAS = ("kms-0", "kms-1", "kms-2")
_NODE_USER = "cometbft"
_PLAYBOOK_SECONDS = 400
_JOINING_COMMANDS = ("sudo -u cmkms cmkms cluster invite", "sudo /usr/local/src/", "sudo -u cmkms cmkms cluster add")

# Ansible passes the host and the command as the last two arguments.
_SSH = """#!/bin/sh
for word; do host=$command command=$word; done
[ -e "$0.$host" ] || { echo "ssh: connect to host $host: No route to host" >&2; exit 255; }
exec sh "$0.$host" sh -c "$command"
"""


@dataclass(frozen=True)
class Run:
    """The result of running the playbook."""

    code: int
    output: str

    @property
    def changed(self):
        """The hosts on which anything changed."""
        return set(re.findall(r"(?m)^(\S+) +: ok=\d+ +changed=[1-9]", self.output))

    @property
    def warnings(self):
        """The playbook's own warnings, each of which it prints twice."""
        return [line.removeprefix("WARNING: ") for line in dict.fromkeys(self.commands("WARNING"))]

    @property
    def steps(self):
        """The lines of the steps that connect a new node."""
        task = re.search(r"(?s)Show the steps that connect a new node.*?\n\n", self.output)
        return Run(self.code, task[0]).commands("") if task else []

    def commands(self, prefix):
        """Return the printed commands that start with `prefix`."""
        lines = (json.loads(line) for line in re.findall(r'(?m)^ +("(?:[^"\\\n]|\\.)*"),?$', self.output))
        return [line.strip().removesuffix(" &&") for line in lines if line.strip().startswith(prefix)]


class Site(Network):
    """Servers and the controller's working directory. `variables` and `groups` are the editable inventory."""

    def __init__(self, directory, archive):
        super().__init__(directory)
        self.controller = directory / "controller"
        self.controller.mkdir()
        self.playbook = ANSIBLE / "cmkms.yaml"
        self._ssh = directory / "ssh"
        self._ssh.write_text(_SSH)
        self._ssh.chmod(0o755)
        self._inventory = yaml.safe_load((ANSIBLE / "inventory.example.yaml").read_text())
        self.variables = self._inventory["all"]["vars"]
        self.groups = self._inventory["all"]["children"]
        self.variables["cmkms_archive"] = str(archive)
        # Not every test chain has a second sentry.
        self.example_sentries = self.variables["cmkms_rpc"]
        self.variables["cmkms_rpc"] = self.example_sentries[0]

    def use_playbook_of(self, archive):
        """Run the playbook in a release archive from now on."""
        subprocess.run(["tar", "-xf", archive, "-C", self.controller.parent], check=True)
        self.playbook = self.controller.parent / archive.name.removesuffix(".tar.gz") / "configs/ansible/cmkms.yaml"
        self.variables["cmkms_archive"] = str(archive)

    def __enter__(self):
        super().__enter__()
        try:
            for group in self.groups.values():
                for name, variables in group["hosts"].items():
                    self.add(name, variables["ansible_host"])
        except BaseException:
            self.close()
            raise
        return self

    def __getitem__(self, name):
        return self.servers[name]

    def add(self, name, address):
        server = super().add(name, address)
        server.run("useradd", "--system", _NODE_USER)
        Path(f"{self._ssh}.{address}").write_text(f'exec {shlex.join(server.login)} "$@"\n')
        return server

    def add_node(self, name, address):
        """Boot a server and list it in `cmkms_nodes`, in place of any earlier one of that name."""
        self.groups["cmkms_nodes"]["hosts"][name] = {"ansible_host": address, "cmkms_node_user": _NODE_USER}
        return self.add(name, address)

    def lose(self, name):
        """Destroy a server, which stays in the inventory."""
        self[name].destroy()
        Path(f"{self._ssh}.{self[name].address}").unlink()

    def play(self, *options, check=True, **variables):
        """Run the playbook from the controller's directory, which is also its home and holds its temporary files.

        `variables` are added to its environment.
        """
        (self.controller / "inventory.yaml").write_text(yaml.safe_dump(self._inventory))
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "LC_ALL": "C.UTF-8",
            "HOME": str(self.controller),
            "TMPDIR": str(self.controller),
            "ANSIBLE_LOG_PATH": str(self.controller / "ansible.log"),
            "ANSIBLE_SSH_EXECUTABLE": str(self._ssh),
            "ANSIBLE_SSH_TRANSFER_METHOD": "piped",
            **variables,
        }
        playbook = shutil.which(os.environ.get("CMKMS_TEST_ANSIBLE", "ansible-playbook"), path=environment["PATH"])
        command = [playbook, "-i", "inventory.yaml", self.playbook, *options]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        how = {"cwd": self.controller, "env": environment, "timeout": _PLAYBOOK_SECONDS, "text": True}
        done = subprocess.run(command, check=False, **how, **streams)
        assert done.returncode == 0 or not check, done.stdout[-6000:]
        return Run(done.returncode, done.stdout)

    def refusal(self, *options, **variables):
        """Run the playbook, check that it fails without changing anything, and return its output."""
        run = self.play(*options, check=False, **variables)
        assert (run.code, run.changed) == (2, set()), run.output[-3000:]
        return run.output

    def host_variables(self, name):
        return next(group["hosts"][name] for group in self.groups.values() if name in group["hosts"])

    def config(self, name):
        return tomllib.loads(self[name].path("/var/lib/cmkms/config.toml").read_text())

    def set_validator_addr(self, name, line):
        config = self[name].path("/var/lib/cmkms/config.toml")
        config.write_text(with_validator_addr(config.read_text(), line))

    def set_laddr(self, name, line):
        config = self[name].path(f"{HOME}/config/config.toml")
        config.write_text(re.sub(r"(?m)^priv_validator_laddr.*", line, config.read_text()))

    def add_to_unit(self, name, *lines):
        """Add lines to the [Service] section of a node's unit."""
        with self[name].path(UNIT).open("a") as unit:
            unit.writelines(f"{line}\n" for line in lines)

    def unpack(self, name, archive):
        """Unpack a release on a server by hand, and return the path of its installer."""
        shutil.copy(archive, self[name].path("/root/cmkms.tar.gz"))
        self[name].run("tar", "-C", "/root", "-xf", "/root/cmkms.tar.gz")
        return f"/root/{archive.name.removesuffix('.tar.gz')}/install.sh"

    def cmkms(self, name, *words):
        """Run a cmkms command on a replica as the service user."""
        return self[name].run("runuser", "-u", "cmkms", "--", "cmkms", *words)

    def follow(self, name, command):
        """Run a command that the playbook printed. The servers may not have sudo, and the test is root anyway."""
        command = re.sub(r"sudo -u (\S+) ", r"runuser -u \1 -- ", command).replace("sudo ", "")
        return self[name].run("sh", "-ec", f"cd /root; {command}")

    def invite(self, name, run, member):
        """Follow the joining commands that `run` printed up to the admission, and return the command that remains."""
        invite, join, add = run.commands(_JOINING_COMMANDS)
        invitation = re.search(r"--join (cmkms\w+)", self.follow(member, invite))[1]
        line = re.search(r"cmkms cluster add (\S+)", self.follow(name, filled(join, {"INVITATION": invitation})))[1]
        return filled(add, {"LINE": line}).removeprefix("sudo -u cmkms ")

    def join(self, name, run, approvers):
        """Set up a new replica with the commands that `run` printed, and add it on each of the `approvers`."""
        self.approve(self.invite(name, run, approvers[0]), approvers)

    def approve(self, command, approvers, *, concurrently=True):
        """Run a command that changes the membership on each of the `approvers`."""
        with ThreadPoolExecutor(len(approvers) if concurrently else 1) as pool:
            list(pool.map(lambda member: self.follow(member, f"sudo -u cmkms {command} --yes"), approvers))

    def status(self, name=REPLICAS[0]):
        return json.loads(self.cmkms(name, "status", "--json"))

    def wait_for_status(self, name, pattern):
        def status():
            return self.cmkms(name, "status")

        wait_until(lambda: re.search(pattern, status()), SECONDS, f"a status that matches {pattern}", status)

    def pid(self, name, unit):
        return int(self[name].run("systemctl", "show", "--value", "--property=MainPID", unit))

    def pids(self):
        """Return the process ID of every cmkms service, by host."""
        units = dict.fromkeys(REPLICAS, "cmkms") | {"validator": "cmkms-relay"}
        return {name: self.pid(name, unit) for name, unit in units.items()}

    def assert_running(self, archive):
        """Check that every replica and the relay run the release in `archive`."""
        release = archive.name.removesuffix(".tar.gz")
        for name, pid in self.pids().items():
            assert self[name].path(f"/proc/{pid}/cmdline").read_text().startswith(f"/opt/{release}/"), name

    def read_homes(self):
        """Return the files in the replicas' homes that only an operator changes."""
        names = ("config.toml", "priv/identity_key.json")
        return {
            (host, name): self[host].path(f"/var/lib/cmkms/{name}").read_text() for host in REPLICAS for name in names
        }
