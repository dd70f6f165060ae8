"""Simulated hosts, set up as in docs/INSTALL.md, each with its own home directory and `config.toml`.

The other replicas are configured through the `peer` setting, never through flags.
"""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property

from judge.signer_process import CmkmsProcess, free_port

_LEASE = "1s"
"""The manual recommends this if leases expire spuriously, which they do when all hosts share one busy machine."""

_PEER = re.compile(r"^(# )?peer = .*$", re.MULTILINE)


class Machine(CmkmsProcess):
    """A host and the replica that runs on it."""

    home_flags = ("--sign-without-proof",)  # Nothing shows this chain's blocks to a new majority.
    listed = frozenset()

    def create_home(self, *flags):
        """Run `cmkms init` without configuring any peers."""
        self._directory.mkdir(parents=True, exist_ok=True)
        addresses = [part for address in self._validator_addrs for part in ("--validator-addr", address)]
        self.run(
            *("init", "--id", self.id, "--raft-addr", self.raft_addr, "--http-addr", self.http_addr),
            *("--default-ttl", _LEASE, "--chain-id", self.chain_id, *addresses, *self.home_flags, *flags),
        )

    @cached_property
    def line(self):
        """The peer line that `cmkms identity show` prints."""
        return next(line for line in self.run("identity", "show").splitlines() if line.startswith(f"{self.id}="))

    def move(self):
        """Give the replica a new Raft address in its own `config.toml`."""
        old = self.raft_addr
        self.raft_addr = f"127.0.0.1:{free_port()}"
        file = self.home / "config.toml"
        file.write_text(file.read_text().replace(old, self.raft_addr))
        del self.line

    def write_peer(self, lines):
        """Set `peer` in `config.toml`, effective from the next start."""
        file = self.home / "config.toml"
        text, found = _PEER.subn(f"peer = {json.dumps(list(lines))}", file.read_text())
        assert found == 1
        file.write_text(text)
        self.listed = {line.partition("=")[0] for line in lines}

    @property
    def sees_all(self):
        """Whether the replica is connected to everyone in its `peer` setting. Other members may be offline."""
        status = self.status()
        connected = set() if status is None else {peer.id for peer in status.peers if peer.connected}
        return status is not None and self.listed - {self.id} <= connected

    def run(self, *arguments):
        """Run a `cmkms` command against this home and return its output."""
        return self.command(*arguments, "--home", str(self.home))


class Machines:
    """An operator's hosts, indexed by name. Leaving the context manager kills every replica."""

    def __init__(self, directory, chain_id, validator_addr, machine_type=Machine):
        self._machine_type = machine_type
        self._directory = directory
        self._chain_id = chain_id
        self._validator_addr = validator_addr
        self._by_name = {}

    def __enter__(self):
        return self

    def __exit__(self, kind, error, trace):
        for machine in self._by_name.values():
            machine.kill()

    def __getitem__(self, name):
        return self._by_name[name]

    def make(self, *names, replica_id="", key_file=None):
        """Initialize new hosts with the validator's key, generating one if these are the first hosts.

        A replica's ID is the host's name unless `replica_id` is given. `key_file` defaults to the first host's.
        """
        key_file = key_file or next((machine.key_file for machine in self._by_name.values()), None)
        self._register(names, replica_id)
        self._on_each(names, lambda machine: machine.initialize(key_file))

    def make_for_shares(self, *names, pub_key, replica_id=""):
        """Initialize new hosts that have no key, but accept a share of this one."""
        self._register(names, replica_id)
        self._on_each(names, lambda machine: machine.create_home("--shares", "--public-key", pub_key.hex()))

    def _register(self, names, replica_id):
        for name in names:
            directory = self._directory / name
            address = [self._validator_addr]
            self._by_name[name] = self._machine_type(directory, self._chain_id, address, replica_id=replica_id or name)

    def write_peer(self, members, *, on):
        """Set `peer` to the lines of `members` on each of the hosts in `on`."""
        lines = self._on_each(members, lambda machine: machine.line)
        for name in on:
            self._by_name[name].write_peer(lines)

    def start(self, *names, never_signed=False):
        """Start the replicas, like `systemctl start`."""
        for name in names:
            self._by_name[name].start(never_signed=never_signed)

    def stop(self, *names):
        """Stop the replicas concurrently, like `systemctl stop`."""
        self._on_each(names, Machine.terminate)

    def restart(self, *names):
        """Restart the replicas together, like `systemctl restart`."""
        self.stop(*names)
        self.start(*names)

    def logs(self):
        """Return the tail of every replica's log."""
        parts = [f"--- {name} ({replica.exit_code}):\n{replica.log_tail()}" for name, replica in self._by_name.items()]
        return "\n".join(parts)

    def _on_each(self, names, what):
        with ThreadPoolExecutor() as pool:
            return list(pool.map(what, [self._by_name[name] for name in names]))
