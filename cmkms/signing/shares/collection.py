"""The leader's collection and aggregation of FROST signature shares.

The leader asks only as many replicas as the threshold requires, fastest first, and replaces unresponsive replicas in a
new attempt with fresh commitments. It verifies the aggregate signature and, only if verification fails, checks the
individual shares to identify the faulty replica. This module performs no I/O.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct, field

from cmkms.signing.shares.cosigner import DEALT
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.frost import Commitment, Signatories, Signatory, Signing, check_ahead, signing_of
from cmkms.signing.shares.group import ED25519, Scalar


class CommitmentStock:
    """The leader's stock of unused nonce commitments from each replica, including itself."""

    def __init__(self, me: str = "") -> None:
        self._me = me
        self._by_member: dict[str, deque[Commitment]] = {}
        self.faulty_members: set[str] = set()
        """The replicas that have sent an invalid share during their current session. They are asked last."""

    def add(self, member: str, commitments: Iterable[Commitment]) -> None:
        """Add commitments from a replica."""
        self._by_member.setdefault(member, deque(maxlen=DEALT)).extend(commitments)

    def validate_ahead(self) -> None:
        """Validate the commitments ahead of time, to keep that work off the signing path."""
        for member, commitments in self._by_member.items():
            if member != self._me:
                for commitment in commitments:
                    check_ahead(commitment)

    def forget(self, member: str) -> None:
        """Discard a replica's commitments because it no longer has their nonces."""
        self._by_member.pop(member, None)

    def end_session(self, member: str) -> None:
        """Discard all state for a replica whose session has ended."""
        self.forget(member)
        self.faulty_members.discard(member)

    def has(self, member: str, count: int) -> bool:
        """Return True if there are enough commitments to ask this replica for `count` shares."""
        return len(self._by_member.get(member, ())) >= count

    def take(self, member: str) -> Commitment:
        """Remove and return an unused commitment, so that it is never used again."""
        return self._by_member[member].popleft()


class Attempt(Struct, eq=False):
    """One signing attempt by exactly a threshold of replicas, with fixed messages and commitments."""

    members: tuple[str, ...]
    signatories: tuple[Signatories, ...]
    """The signers and their commitments for each message."""
    messages: tuple[bytes, ...]
    group_key: bytes
    roster: bytes
    shares: dict[str, tuple[Scalar, ...]] = field(default_factory=dict)
    failed: bool = False
    """Whether the attempt can no longer succeed."""

    @property
    def signings(self) -> tuple[Signing, ...]:
        """One `Signing` per message, computed after the requests are sent and cached by `signing_of`."""
        pairs = zip(self.messages, self.signatories, strict=True)
        return tuple(signing_of(self.group_key, message, signatories, self.roster) for message, signatories in pairs)

    @property
    def silent(self) -> set[str]:
        """The replicas that have not sent their shares yet."""
        return {*self.members} - self.shares.keys()


class ShareCollection:
    """Collects the signature shares for messages that are signed together."""

    def __init__(
        self,
        epoch: Epoch,
        messages: Sequence[bytes],
        stock: CommitmentStock,
        verify: Callable[[bytes, bytes], bool],
        roster: bytes = b"",
    ) -> None:
        """Start a collection. `verify(message, signature)` checks a signature against the group key."""
        self.epoch: Final = epoch
        self.messages: Final = tuple(messages)
        self._stock = stock
        self._verify = verify
        self._roster = roster
        self._late_members: set[str] = set()
        self._latest_attempt: Attempt | None = None
        self.signatures: tuple[bytes, ...] = ()
        """One signature per message, once enough shares have arrived."""

    def start_attempt(self, members: Iterable[str]) -> Attempt | None:
        """Start an attempt with the fastest of `members`, which must be ordered by speed.

        Returns:
            The attempt, or None if too few members have commitments, or a running attempt is no less likely to finish.
        """
        previous = self._latest_attempt
        holders = self.epoch.holders
        threshold = self.epoch.threshold
        still_silent: set[str] = set() if previous is None else previous.silent
        self._late_members |= still_silent

        # Choose the signers. Those that have sent an invalid share go last, and before them those that have been late.
        # The sort is stable, so the fastest still come first within each group.
        eligible = [member for member in members if member in holders and self._stock.has(member, len(self.messages))]
        eligible.sort(key=lambda member: (member in self._stock.faulty_members, member in self._late_members))
        chosen = eligible[:threshold]
        if len(chosen) < threshold:
            return None
        is_in_progress = previous is not None and not previous.failed
        # A new attempt helps only if it depends on fewer late replicas than the current one is waiting for.
        late_count = len(self._late_members.intersection(chosen))
        if is_in_progress and late_count >= len(still_silent):
            return None

        # Each message needs a fresh commitment from each signer, listed in the order of their indices.
        by_index = sorted((holders[member], member) for member in chosen)
        signatories = tuple(
            tuple(Signatory(index, self._stock.take(member)) for index, member in by_index) for _ in self.messages
        )
        self._latest_attempt = Attempt(tuple(chosen), signatories, self.messages, self.epoch.group_key, self._roster)
        return self._latest_attempt

    def add_shares(self, attempt: Attempt, member: str, shares: tuple[bytes, ...]) -> tuple[str, ...]:
        """Add a replica's shares to an attempt, and set `signatures` if they complete it.

        The attempt fails if the replica has sent no shares, or if the combined signature is invalid.

        Returns:
            The replicas whose shares or commitments were invalid.
        """
        if member not in attempt.silent or attempt.failed:
            return ()
        try:
            decoded = tuple(map(ED25519.decode_scalar, shares))
        except ValueError:
            return self._fail(attempt, (member,))
        has_share_per_message = len(decoded) == len(self.messages)  # A replica that declines sends no shares.
        if has_share_per_message:
            attempt.shares[member] = decoded
            if attempt.silent or self.signatures:
                return ()  # More shares are due, or another attempt has already succeeded.
            self.signatures = self._combine(attempt)
            if self.signatures:
                return ()
        # The attempt has failed, but not necessarily because of this replica: an honest one withholds its share if
        # another's commitment is invalid. We therefore check every signer.
        faulty = tuple(signer for signer in attempt.members if not self._has_valid_contribution(attempt, signer))
        return self._fail(attempt, faulty)

    def _fail(self, attempt: Attempt, faulty: tuple[str, ...]) -> tuple[str, ...]:
        attempt.failed = True
        self._stock.faulty_members.update(faulty)
        return faulty

    def _combine(self, attempt: Attempt) -> tuple[bytes, ...]:
        """Return one signature per message, or none at all if any is invalid."""
        try:
            signatures = tuple(
                signing.signature([shares[position] for shares in attempt.shares.values()])
                for position, signing in enumerate(attempt.signings)
            )
        except ValueError:
            return ()
        return signatures if all(map(self._verify, self.messages, signatures, strict=True)) else ()

    def _has_valid_contribution(self, attempt: Attempt, member: str) -> bool:
        """Return True if a signer's shares are valid or, if they cannot be checked, its commitments are."""
        index = self.epoch.holders[member]
        # For an imported key, only the local public share is known until the first resharing.
        public_share = self.epoch.public_shares.get(index)
        shares = attempt.shares.get(member)
        if public_share is None or shares is None:
            return all(signing.is_committed(index) for signing in attempt.signings)
        pairs = zip(attempt.signings, shares, strict=True)
        return all(signing.is_share(index, share, public_share) for signing, share in pairs)
