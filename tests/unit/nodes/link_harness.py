"""Harness for node connections: real links and a real signer, with all events recorded."""

import asyncio
import shutil
import weakref
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp

from cmkms.config.home import Home
from cmkms.nodes.key_choice import KeyStanding
from cmkms.nodes.known_relays import KnownRelays
from cmkms.nodes.link import NodeLink
from cmkms.nodes.signer_endpoint import ChainKeys, ConnectionContext, SigningContext
from cmkms.signing.raw_bytes import RawBytes
from cmkms.signing.signing_key import UnsharedKey
from judge.chain import block_id
from judge.values import MessageType, Time, Vote
from tests.support.timeouts import eventually
from tests.support.votes import CHAIN, KEY
from tests.unit.replica.isolated_replica import Log
from tests.unit.signing.fakes import SignerHarness

IDENTITY_SEED = b"i" * 32


class LinkHarness(SignerHarness):
    """The environment of a `NodeLink`. It records events in `signs` and `changes`, and fatal errors in `bugs`.

    The quorum decides immediately unless a test makes it wait.
    """

    def __init__(self):
        super().__init__()
        self.raw_bytes_ids = frozenset()
        self.raw_bytes_key = KEY
        self.quorum.at_once = True
        self.signs = []
        self.raw = []
        self.changes = []
        self.bugs = []
        self.chain_states = []
        self.keys = None
        self.roster = None
        self.node_versions = ()
        self.held = 0.0
        self.listed = [CHAIN]
        self.log = Log()
        self.home = Home(Path(mkdtemp()))
        weakref.finalize(self, shutil.rmtree, self.home.path)
        self.home.priv_dir.mkdir()
        self.known_relays = KnownRelays(self.home, self.log)

    def close(self):
        if self.bugs:
            raise self.bugs[0]

    @property
    def context(self):
        raw_bytes = RawBytes(CHAIN, self.raw_bytes_ids, UnsharedKey(self.raw_bytes_key))
        signing = SigningContext(
            self,
            KEY,
            self.signer,
            raw_bytes,
            self.on_chain_state,
            lambda: KeyStanding(KEY.address),
            lambda: self.roster,
            lambda: self.node_versions,
        )
        keys = self.keys or ChainKeys(self.log, signing)
        return ConnectionContext(
            CHAIN,
            self,
            IDENTITY_SEED,
            None,
            self.bugs.append,
            {CHAIN: keys},
            lambda: self.listed,
            "kms-0",
            self.known_relays,
        )

    @asynccontextmanager
    async def dialling(self, *addresses):
        """Run a link to each address for the duration of the block, and yield the first."""
        context = self.context
        down = set()
        links = [NodeLink(address, context, down) for address in addresses]
        tasks = [asyncio.create_task(link.run()) for link in links]
        try:
            yield links[0]
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.gather(*tasks)
            await asyncio.sleep(0)

    # ------------------------------------------------------------------------------------------------------ link events

    def signed(self, event):
        self.signs.append(event)

    def held_seconds(self, _event):
        return self.held

    def raw_bytes(self, event):
        self.raw.append(event)

    def on_chain_state(self, _node, state):
        self.chain_states.append(state)

    def connection(self, event):
        self.changes.append(event)

    # ---------------------------------------------------------------------------------------------------------- waiting

    @property
    def troubles(self):
        return [event.reason for event in self.changes if event.reason]

    async def trouble(self, kind):
        """Wait for a connection event with this kind of error, and return it."""
        await eventually(lambda: kind.value in self.troubles)
        return next(event for event in self.changes if event.reason == kind.value)

    async def sign_event(self):
        """Wait until a sign request has completed, and return its event."""
        await eventually(lambda: self.signs)
        return self.signs[0]


NOW = Time(1_700_000_000, 5)


def vote(kind=MessageType.PREVOTE, height=10, block=None, extension=b""):
    block = block_id(height, 0) if block is None else block
    return Vote(kind, height, 0, block, NOW, bytes(20), extension=extension)
