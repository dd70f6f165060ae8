"""One chain that this replica serves: polls its nodes' RPC, records its requests, and reports its status."""

from __future__ import annotations

import time
from base64 import b64encode
from collections import Counter
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from msgspec.structs import asdict, replace

from cmkms.common.reports import SignEvent
from cmkms.core.errors import (
    DiskError,
)
from cmkms.core.guard.doubt_rules import ChainObservation
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.guard_files import store_released
from cmkms.monitoring.can_sign import Refused, Verdict, judge
from cmkms.monitoring.logs import Log
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.status import ChainStatus, LastSigned, PubKey
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.signer_endpoint import RequestObserver, SigningContext
from cmkms.replica.chain.chain import ReplicaChain
from cmkms.replica.daemon.polled_node import PolledNode
from cmkms.replica.home.guard_status import guard_status
from cmkms.replica.membership.history import roster_status
from cmkms.replica.rotation.retirement import Retirement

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
    def rpc_problems(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(filter(None, (node.problem for node in self._asked))))

    def evaluate(self, on_chain: OnChain | None) -> Verdict:
        """Return whether the replicas can sign, and whether the nodes ask for what they may sign."""
        refused = self._recent.refused(self.name)
        asked = None if refused is None else Refused(refused.chain_id, refused.height, refused.reason, refused.round)
        chain = self.chain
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
                standing=on_chain or OnChain(),
                awaits_cut_over=self._awaits_cut_over,
                quiet=self._recent.quiet(self.name),
            )
        )
        if verdict.can_sign != self._can_sign:
            self._can_sign, self._since = verdict.can_sign, time.time()
        return replace(verdict, since=rfc3339(self._since))

    @property
    def _awaits_cut_over(self) -> bool:
        """False on a new machine that has yet to join: the signer that it sees on the chain may be its own cluster."""
        chain = self.chain
        if chain.is_active or chain.guard.joins:
            return False
        unused = [guard for guard in chain.all_guards.values() if guard.claim.phase is GuardPhase.UNBOUND]
        return len(unused) >= len(chain.others.members)

    @property
    def _awaits_block(self) -> bool:
        """Whether the guard was opened a moment ago, and would first wait for a sentry if a vote needed it."""
        chain = self.chain
        is_new = time.monotonic() < self._opened_at + _FIRST_BLOCK_SECONDS and chain.phase is GuardPhase.ARMED
        return is_new and bool(chain.config.rpc) and not chain.guard.doubts.is_over and chain.key_handover.is_served

    def status(self, on_chain: OnChain | None) -> ChainStatus:
        chain, released, last = self.chain, self.chain.signatures.last, None
        if released is not None and released.sign_bytes is not None and released.signature is not None:
            hrs = released.hrs
            signature = b64encode(released.signature).decode()
            last = LastSigned(hrs.height, hrs.round, int(hrs.step), signature, released.sign_bytes.hex().upper())
        votes, signed_at = self._recent.votes[self.name], self._recent.signed_at(self.name)
        missed, counted = votes.tally(on_chain)
        return ChainStatus(
            chain_id=self.name,
            address=chain.key.address,
            pub_key=PubKey(chain.key.type_name, b64encode(chain.key.pub_key).decode()),
            guard=guard_status(chain.guard),
            last_signed=last,
            signed_at="" if signed_at is None else rfc3339(signed_at),
            refusals=dict(sorted(self._refusals.items())),
            heights_missed=missed,
            heights_counted=counted,
            nil_heights=votes.nil_heights,
            on_chain=on_chain,
            rpc_problems=self.rpc_problems,
            awaits_block=self._awaits_block,
            key_notice=chain.key_notice,
            key_silent_since="" if chain.key_silent_since is None else rfc3339(chain.key_silent_since),
            roster=None if chain.roster is None else roster_status(chain.roster, chain.roster_change.proofs[-1:]),
            **asdict(self.evaluate(on_chain)),
        )
