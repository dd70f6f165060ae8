"""A validator's hosts, node and chain, with the basic operations from which the steps are built."""

import json
from base64 import b64encode
from collections import defaultdict
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import NamedTuple

import pytest

from cmkms.core.errors import CmkmsError
from cmkms.core.guard.activation_marker import readable_expected_guard
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster import nodes
from tests.sim.cluster.events import Events
from tests.sim.cluster.links import Links
from tests.sim.cluster.shares import watch_shares
from tests.sim.cluster.trace import Trace
from tests.sim.commands.chain import Chain, ChainRpc
from tests.sim.commands.hosts import Daemon, Host
from tests.sim.commands.ledger import CMKMS, Ledger
from tests.sim.commands.shell import Shell
from tests.support.votes import CHAIN, KEY

ANSWER_SECONDS = 4.0
"""How long the node waits. A filter holds a vote for up to 3 s."""
_ELECTION_SECONDS = 3.0
_REPORT_SECONDS = 0.3
"""Time for the replicas to exchange their guards' reports."""
_THRESHOLD = 2


class Deployment(NamedTuple):
    """A number of replicas, a `Chain.source`, whether the chain needs the key, and whether the key is in shares."""

    size: int
    source: str
    needs_key: bool = False
    has_shares: bool = False

    @classmethod
    def parse(cls, name):
        size, source, *options = name.split("-")
        return cls(int(size), source, "needed" in options, "shares" in options)


class _Node(nodes.ValidatorNode):
    def _show_in_block(self, answer):
        """Do nothing, because `Chain` decides which precommits reach a block."""


class Validator:
    """A deployment in `folder`, which works only within `opened`. It is also the judge of its node and key shares."""

    def __init__(self, folder, deployment, seed):
        self.folder = folder
        self.deployment = deployment
        self._random = Random(seed)
        self.events = Events()
        self.trace = Trace(self.events, f"{folder}/")
        self._shell = Shell(self.events, Random(seed))
        self.ledger = Ledger()
        self.chain = Chain(deployment.source, self._shell.wall, needs_key=deployment.needs_key)
        self.hosts = {}
        self.links = Links(self.hosts, self.events, Random(self._random.random()))
        self.node = _Node("node", self.hosts, self.events, self._random, nodes.Chain(jumps=True), self)
        self.requested = {}
        """Every vote that the node has requested, by its sign-bytes."""
        self._share_holders = defaultdict(set)

    @contextmanager
    def opened(self):
        real_sign = Ed25519Key.sign

        def sign(key, sign_bytes):
            self._note_signature(sign_bytes)
            return real_sign(key, sign_bytes)

        with self._shell.installed(), pytest.MonkeyPatch.context() as patch:
            patch.setattr(Ed25519Key, "sign", sign)
            try:
                self._create_homes()
                yield self
            finally:
                for host in self.hosts.values():
                    self.stop(host)

    def _create_homes(self):
        names = [f"kms-{number}" for number in range(self.deployment.size)]
        key_file = self.folder / "key.json"
        key_file.touch(mode=0o600)
        private_key = {"type": "tendermint/PrivKeyEd25519", "value": b64encode(KEY.expose_secret()).decode()}
        public_key = {"type": "tendermint/PubKeyEd25519", "value": b64encode(KEY.pub_key).decode()}
        key_file.write_text(json.dumps({"address": KEY.address, "pub_key": public_key, "priv_key": private_key}))
        homes = self.folder / "homes"
        if len(names) == 1:
            words = ["init", "--standalone", "--id", names[0], "--home", homes / names[0]]
        else:
            replicas = [f"--replica={name}=127.0.0.1:{port}" for port, name in enumerate(names, 9430)]
            words = ["cluster", "init", "--out", homes, "--key", key_file, *replicas]
        if self.deployment.source != "none":
            words += ["--rpc", "http://127.0.0.1:2"]
        if self.deployment.has_shares:
            words += ["--shares", "--threshold", _THRESHOLD]
        result = self._shell.run(*words, "--chain-id", CHAIN, "--validator-addr", "tcp://127.0.0.1:1")
        assert result.has_succeeded, result.output
        if len(names) == 1:
            key_file.rename(homes / names[0] / "priv" / "priv_validator_key.json")
        for name in names:
            random = Random(self._random.random())
            self.hosts[name] = Host(homes, name, self.events, random, partial(ChainRpc, self.chain), self.trace)

    # ------------------------------------------------------------------------------------------------------------ hosts

    def select(self, digits):
        """Return the hosts with these numbers. In a standalone deployment, every number means the only host."""
        names = dict.fromkeys(f"kms-{int(digit) % len(self.hosts)}" for digit in digits)
        return [self.hosts[name] for name in names]

    @property
    def running(self):
        return [host for host in self.hosts.values() if host.process is not None]

    @property
    def leader(self):
        return next((host for host in self.running if host.process.holds), None)

    def start(self, host):
        if host.process is not None:
            return
        self._shell.host = host
        host.powered = True
        try:
            host.process = Daemon(host, self.links)
        except CmkmsError as error:
            host.tell(f"cannot start: {error}")
            return
        watch_shares(host.name, host.process.open_key, self)
        self.links.started(host.process)

    def stop(self, host):
        if (process := host.process) is not None:
            process.end()
            host.process = None
            self.links.process_died(process)
            self.node.lost(process)

    def settle(self):
        """Wait for a leader, if there can be one, and for the guards' reports."""
        if len(self.running) >= majority(len(self.hosts)):
            self.events.run(_ELECTION_SECONDS, until=lambda: self.leader is not None)
        self.events.run(_REPORT_SECONDS)

    def run(self, host, *words):
        """Run `cmkms WORDS` on a host."""
        self._shell.host = host
        host.tell(f"$ cmkms {' '.join(map(str, words))}")
        result = self._shell.run(*words, "--home", host.home.path)
        host.tell(f"{'succeeded' if result.has_succeeded else 'failed'}: {result.output.strip()}")
        return result

    # ----------------------------------------------------------------------------------------------------------- guards

    @property
    def records(self):
        return [record for host in self.hosts.values() if (record := host.record) is not None]

    @property
    def watermark(self):
        return max((record.hrs for record in self.records), default=NEVER)

    def has_majority(self, condition):
        """Return True if the records of a majority of the newest membership meet `condition`."""
        markers = [readable_expected_guard(host.files.marker_file) for host in self.hosts.values()]
        newest = max(filter(None, markers), key=lambda marker: marker.roster_id.number, default=None)
        members = self.hosts if newest is None else [member.id for member in newest.members]
        records = [self.hosts[name].record for name in members]
        return sum(record is not None and condition(record) for record in records) >= majority(len(members))

    # ------------------------------------------------------------------------------------------------------------- node

    def request(self, vote, seconds=ANSWER_SECONDS):
        """Have the node request a vote, and return True if it is signed in time."""
        self.requested[vote.sign_bytes] = vote
        if not self.running:
            return False
        asked = self.node.ask(vote.request)
        if not self.events.run(seconds, until=lambda: asked.answer is not None):
            self.node.give_up()
        self.trace.tell("node", f"{vote}: {'signed' if asked.signed else asked.answer or 'no response'}")
        return asked.signed

    def stop_node(self):
        self.node.give_up()
        self.events.run(_REPORT_SECONDS)

    def asked(self, _node, request):
        return Signed(hrs_and_sign_bytes(request)[1], b"", b"", replayed=False)

    def answer(self, _node, _request, _asked_at, _answered_at, answer):
        if isinstance(answer, Signed):
            self._note_signature(answer.sign_bytes)

    def condemn(self, reason):
        raise AssertionError(reason)

    def share(self, name, _epoch, sign_bytes, _signatories):
        holders = self._share_holders[sign_bytes]
        holders.add(name)
        if len(holders) == _THRESHOLD:
            holders.clear()
            self._note_signature(sign_bytes)

    def _note_signature(self, sign_bytes):
        # The key also signs vote extensions and certificates.
        if (vote := self.requested.get(sign_bytes)) is not None:
            self.ledger.record(vote, CMKMS)
