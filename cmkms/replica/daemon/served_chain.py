"""One chain that this replica serves: polls its nodes' RPC, records its requests, and reports its status."""

from __future__ import annotations

import asyncio
import threading
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import asdict, replace

from cmkms.core.errors import (
    DiskError,
)
from cmkms.core.guard.doubt_rules import ChainObservation
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.guard_files import store_released
from cmkms.monitoring.can_sign import Refused, Verdict, judge
from cmkms.monitoring.events import SignEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.status import ChainStatus, LastSigned, PubKey, rfc3339
from cmkms.nodes.rpc import NodeRpc
from cmkms.nodes.signer_endpoint import RequestObserver, SigningContext
from cmkms.nodes.witness import Witness
from cmkms.replica.chain.chain import ReplicaChain
from cmkms.replica.membership.history import roster_status
from cmkms.replica.rotation.retirement import Retirement
from cmkms.replica.status_report import guard_status

_FIRST_BLOCK_SECONDS: Final = 20.0
"""How long `cmkms cluster wait --all` waits for the first block after a start. The chain may stand still."""


class ServedChain:
    """One key that this replica serves: its signer, its guard and its status. It observes the requests."""

    def __init__(
        self, chain: ReplicaChain, journal: RequestObserver, recent: RecentRequests, retirement: Retirement
    ) -> None:
        self.chain: Final = chain
        self.name: Final = chain.chain_id
        """The chain's id, which people see whichever key signs."""
        self.opened = chain.opened
        self.signing: Final = SigningContext(
            self,
            chain.key,
            chain.signer,
            chain.guards.raw_bytes,
            self._observe_chain,
            partial(retirement.standing, chain),
        )
        self._journal = journal
        self.raw_bytes = journal.raw_bytes
        self._recent = recent
        self._refusals: Counter[str] = Counter()
        self._released = chain.opened.released  # The signature that is on disk.
        self.written_at = 0.0
        self._asked: list[PolledNode] = []
        self._can_sign = False
        self._since = time.time()
        self._opened_at = time.monotonic()
        self._unwritten = RepeatFilter()
        """Limits the log: a disk stays full for hours, and the log may lie on it."""

    def _observe_chain(self, node: str, shown: ChainObservation) -> None:
        self.chain.guard.doubts.nodes[node] = replace(shown, is_own=True)  # A relay runs beside its node.

    def ask(self, rpcs: Sequence[str], addresses: Collection[str]) -> None:
        """Poll the RPC of these nodes for this validator's signatures. `addresses` are those of all its keys."""
        self._asked = [PolledNode(rpc, number, self.chain, addresses) for number, rpc in enumerate(rpcs, 1)]

        def ask_about(height: int) -> None:
            for node in self._asked:
                node.ask(height)

        self.chain.on_chain.ask_nodes = ask_about
        self.chain.guard.doubts.use_nodes(ask_about, [node.name for node in self._asked])

    def close(self, log: Log) -> None:
        """Write the last signature, and close the guard."""
        for node in self._asked:
            node.end()
        self.keep_released(log)
        self.chain.guard.close()

    def signed(self, event: SignEvent) -> None:
        if event.result == "refused":
            self._refusals[event.label] += 1
        elif event.result == "gone":
            event = replace(event, reason="outage", detail=self.chain.waiting_for)
        self._journal.signed(event)
        self._recent.signed(event)

    @property
    def has_news(self) -> bool:
        """Whether a signature was released that is not on disk."""
        released = self.chain.signatures.last
        return released is not None and released is not self._released

    def keep_released(self, log: Log) -> None:
        """Write the last released signature, which answers a repeated request after a restart."""
        chain, released = self.chain, self.chain.signatures.last
        if released is None:
            return
        if chain.guard.phase is GuardPhase.UNBOUND:
            # These signatures are the other members': a guard that has yet to join would be refused for them.
            return
        try:
            store_released(chain.files, chain.disk, released)
        except DiskError as error:
            if self._unwritten.should_log(str(error), time.monotonic()):
                log.warning("the last released signature could not be written", reason=str(error))
        self._released = released

    @property
    def verdict(self) -> Verdict:
        """Whether the chain is signed: whether the replicas can sign, and its nodes ask for what they may sign."""
        refused = self._recent.refused(self.name)
        asked = None if refused is None else Refused(refused.chain_id, refused.height, refused.reason, refused.round)
        chain, on_chain = self.chain, self.chain.on_chain.newest_report
        verdict = judge(
            replace(
                chain.situation,
                nodes=chain.nodes,
                on_chain=on_chain and on_chain.newest_signed,
                signed_elsewhere=chain.on_chain.signed_elsewhere,
                rivals=chain.rivals.names,
                skipped=chain.witnesses.blocking_height,
                refused=asked,
                in_vain=self._recent.in_vain(self.name),
                nil_heights=self._recent.votes[self.name].nil_heights,
                is_outside=on_chain is not None and on_chain.is_outside,
                quiet=self._recent.quiet(self.name),
            )
        )
        if verdict.can_sign != self._can_sign:
            self._can_sign, self._since = verdict.can_sign, time.time()
        return replace(verdict, since=rfc3339(self._since))

    @property
    def _awaits_block(self) -> bool:
        """Whether the guard was opened a moment ago, and would first wait for a sentry if a vote needed it."""
        chain = self.chain
        is_new = time.monotonic() < self._opened_at + _FIRST_BLOCK_SECONDS and chain.phase is GuardPhase.ARMED
        return is_new and bool(chain.config.rpc) and not chain.guard.doubts.is_over and chain.key_handover.is_served

    def status(self) -> ChainStatus:
        chain, released, last = self.chain, self.chain.signatures.last, None
        if released is not None and released.sign_bytes is not None and released.signature is not None:
            hrs = released.hrs
            signature = b64encode(released.signature).decode()
            last = LastSigned(hrs.height, hrs.round, int(hrs.step), signature, released.sign_bytes.hex().upper())
        votes, signed_at = self._recent.votes[self.name], self._recent.signed_at(self.name)
        return ChainStatus(
            chain_id=self.name,
            address=chain.key.address,
            pub_key=PubKey(chain.key.type_name, b64encode(chain.key.pub_key).decode()),
            guard=guard_status(chain.guard),
            last_signed=last,
            signed_at="" if signed_at is None else rfc3339(signed_at),
            refusals=dict(sorted(self._refusals.items())),
            heights_missed=votes.missed,
            heights_counted=votes.heights,
            nil_heights=votes.nil_heights,
            on_chain=chain.on_chain.newest_report,
            awaits_block=self._awaits_block,
            key_notice=chain.key_notice,
            key_silent_since="" if chain.key_silent_since is None else rfc3339(chain.key_silent_since),
            roster=None if chain.roster is None else roster_status(chain.roster, chain.roster_change.proofs[-1:]),
            **asdict(self.verdict),
        )


RPC_SECONDS: Final = 60.0
"""How often a node is polled. Before the key's first vote it is ten times as often, since its height matters then."""
_PAUSE_SECONDS: Final = 0.1
"""The pause between two questions about a height that a vote waits for."""


class PolledNode:
    """A node of a chain whose RPC is polled in a thread of its own. Nothing waits for that thread, nor for its end.

    The answers are handed to `chain` in the event loop.
    """

    def __init__(self, rpc: str, number: int, chain: ReplicaChain, addresses: Collection[str]) -> None:
        """`number` tells two nodes on one host apart, since the rest of the URL is not shown."""
        self._node = NodeRpc(rpc)
        self.name: Final = f"rpc {number} ({self._node.name})"
        self._chain = chain
        self._witness = Witness(self._node, chain.key_id, chain.key.address, addresses)
        self._loop = asyncio.get_running_loop()
        self._height = 0
        self._is_over = False
        self._start()

    def _start(self) -> None:
        self._wanted = threading.Event()
        self._thread = threading.Thread(target=self._poll, name="rpc", daemon=True)
        self._thread.start()

    def ask(self, height: int) -> None:
        """Ask the node now about this height; 0 asks for its newest blocks."""
        self._height = height
        if not self._thread.is_alive() and not self._is_over:
            self._start()  # The thread has ended by an error, and a vote may wait for the answer.
        self._wanted.set()

    def end(self) -> None:
        """Stop polling: the chain is no longer served, or is opened again."""
        self._is_over = True
        self.ask(0)

    def _poll(self) -> None:
        is_surveyed = False
        with suppress(RuntimeError):  # The loop is closed: the replica has stopped.
            while not self._is_over:
                if self._height:
                    self._show(self._height)  # A vote waits for it.
                reported = self._node.chain_status(self._chain.key_id, self._chain.key.address)
                self._deliver(self._chain.on_chain.observe_node, self._node.name, reported, self._node.votes)
                if not self._witness.backends.has_sentry or not is_surveyed:
                    is_surveyed = self._survey()
                until = time.monotonic() + (RPC_SECONDS if self._chain.is_active else RPC_SECONDS / 10)
                while self._wanted.wait(max(0.0, until - time.monotonic())):
                    self._wanted.clear()
                    if not self._height:
                        break
                    self._show(self._height)
                    time.sleep(_PAUSE_SECONDS)

    def _survey(self) -> bool:
        """Discover the backends before a vote depends on them. Returns False if a request interrupted that."""
        return not any(self._wanted.wait(_PAUSE_SECONDS) for _ in self._witness.survey())

    def _show(self, height: int) -> None:
        for shown in self._witness.show(height):
            self._deliver(self._chain.guard.doubts.nodes.__setitem__, self.name, shown)

    def _deliver(self, hear: Callable[..., object], *reported: object) -> None:
        if not self._is_over:
            self._loop.call_soon_threadsafe(hear, *reported)
