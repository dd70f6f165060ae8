"""Track heights that unverified guards skip or hold, and confirmations that nothing was signed there.

`core/guard/trust_transitions.py` defines when a guard becomes unverified and how it is verified.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cmkms.cluster.peers.messages import UnsignedHeight
from cmkms.core.errors import OperatorError
from cmkms.core.guard.status import GuardStatus, ObservedGuard
from cmkms.core.guard.trust_transitions import Confirmed, Repeated
from cmkms.core.guard.verdict import Outcome
from cmkms.core.votes.hrs import MAX_ROUND
from cmkms.problems.guards import SentriesSilent
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Send

STANDING_SECONDS: Final = 15.0
"""How long before we assume a chain is halted. A live chain requests the next, signable height sooner."""


class SkippedHeights:
    """Collects confirmations that a height is unsigned, and reports when an operator's confirmation is needed."""

    def __init__(self, guards: GuardSet, send: Send) -> None:
        self._guards = guards
        self._others = guards.others
        self._send_to = send
        self._verifier = guards.local.verifier
        self._standing: tuple[int, float] = (0, 0.0)
        self._reported: dict[str, UnsignedHeight] = {}

    def open(self, height: int) -> None:
        """Allow signing at `height`, which an operator has confirmed is unsigned.

        Raises:
            OperatorError: If the guards are not skipping that height.
        """
        if not height or height != self.last:
            raise OperatorError(
                f"cannot open height {height}: the guards are skipping "
                f"{f'height {self.last}' if self.last else 'no height'}"
            )
        self._report(UnsignedHeight(self._guards.key_id, height, by_operator=True))

    def needs_second_opening(self, height: int) -> bool:
        """Return True if an operator must open `height` on a second replica before the peers will sign it."""
        roster, opened = self._guards.roster, UnsignedHeight(self._guards.key_id, height, by_operator=True)
        return roster is not None and 1 + list(self._reported.values()).count(opened) < roster.believes

    def asked_again(self, height: int) -> None:
        """Handle a node that repeats its last request, which was already signed at `height`."""
        if not all(guard.claim.is_sure for guard in self._guards.all.values()):
            self._report(UnsignedHeight(self._guards.key_id, height + 1))

    def _report(self, unsigned: UnsignedHeight) -> None:
        self._accept(unsigned)
        for other in self._others:
            self._send_to(other.member, unsigned)

    def observe_remote(self, member: str, unsigned: UnsignedHeight) -> None:
        """Record a peer's confirmation. It takes effect once the confirming peers must include an honest replica."""
        self._reported[member] = unsigned
        roster = self._guards.roster
        if roster is not None and list(self._reported.values()).count(unsigned) >= roster.believes:
            self._accept(unsigned)

    def _accept(self, unsigned: UnsignedHeight) -> None:
        if unsigned.by_operator:
            self._verifier.apply(Confirmed(unsigned.height))
        elif unsigned.round == MAX_ROUND:
            self._verifier.apply(Repeated(unsigned.height - 1))

    @property
    def waiting(self) -> SentriesSilent | None:
        """The problem that names the unresponsive sentries for which a vote is being held, if any."""
        record, height = self._guards.local.record, self._verifier.height_of(Outcome.WAIT)
        if record is None or height is None or not (silent := self._verifier.silent(record)):
            return None
        return SentriesSilent(self._guards.chain_id, tuple(silent), height)

    @property
    def last(self) -> int:
        """The highest height that a member's guard is skipping or holding but could still sign, or 0."""
        return self._last_of(self._guards.claim, self._guards.peers)

    def _last_of(self, own: GuardStatus, peers: Mapping[str, ObservedGuard]) -> int:
        claims = [own, *[guard.claim for guard in peers.values()]]
        held = self._verifier.height_of(Outcome.WAIT) or 0
        return max([held, *[claim.skipped for claim in claims if claim.skipped and claim.is_ours]])

    def recheck(self, own: GuardStatus, peers: Mapping[str, ObservedGuard]) -> None:
        """Record when the guards started to skip their current height."""
        if (last := self._last_of(own, peers)) != self._standing[0]:
            self._standing = last, self._others.clock()

    @property
    def blocking_height(self) -> int:
        """The skipped height if the chain appears to be halted there, otherwise 0."""
        height, since = self._standing
        return height if height and height == self.last and self._others.clock() >= since + STANDING_SECONDS else 0
