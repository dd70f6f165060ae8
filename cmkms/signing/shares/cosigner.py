"""A replica's FROST nonces, whose commitments it sends in advance to each potential leader.

Using one pair of nonces for two signings reveals the key share, so pairs exist only in memory and are removed before
they are used. A repeated request gets the stored response. Each pair is reserved for one leader and its current
session.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from msgspec import Struct, field

from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.frost import Commitment, Nonces, Signing, draw_nonces

DEALT: Final = 8
"""The number of outstanding commitments per leader. A precommit uses two, and the response replaces them."""
_MAX_PREGENERATED: Final = 2 * DEALT
"""The number of pairs generated in advance, because generating a pair takes as long as signing with it."""
_MAX_ANSWERS: Final = 4 * DEALT
"""The number of responses stored for repeated requests."""


class _LeaderNonces(Struct):
    """One leader's unused nonces and the stored responses for its used nonces, both keyed by commitment."""

    unused: dict[Commitment, Nonces] = field(default_factory=dict)
    answers: dict[Commitment, tuple[int, bytes, bytes]] = field(default_factory=dict)
    """The epoch number, the signing's digest and the signature share."""


class Cosigner:
    """Produces this replica's signature shares for messages that its guard has already accepted."""

    def __init__(self) -> None:
        self._pregenerated = deque[Nonces]()
        self._by_leader: dict[str, _LeaderNonces] = {}

    def draw_ahead(self, epoch: Epoch) -> None:
        """Generate nonces for future responses. This takes milliseconds, so keep it off the signing path."""
        while len(self._pregenerated) < _MAX_PREGENERATED:
            self._pregenerated.append(draw_nonces(epoch.secret_share))

    def deal(self, leader: str, epoch: Epoch) -> tuple[Commitment, ...]:
        """Return new commitments for a leader, to replace the ones that it has used."""
        reserved = self._by_leader.setdefault(leader, _LeaderNonces())
        fresh: dict[Commitment, Nonces] = {}
        while len(reserved.unused) + len(fresh) < DEALT:
            nonces = self._pregenerated.popleft() if self._pregenerated else draw_nonces(epoch.secret_share)
            fresh[nonces.commitment] = nonces
        reserved.unused |= fresh
        return tuple(fresh)

    def forget(self, leader: str) -> None:
        """Delete a leader's nonces, because its session ended or it lost their commitments.

        The pregenerated nonces are deleted too. Restoring a memory snapshot of the host ends all sessions and must not
        lead to nonce reuse.
        """
        self._by_leader.pop(leader, None)
        self._pregenerated.clear()

    def shares(self, leader: str, epoch: Epoch, signings: Sequence[Signing]) -> tuple[bytes, ...]:
        """Return one signature share per signing, or no shares if any share cannot be produced."""
        shares = [self._share(leader, epoch, signing) for signing in signings]
        return tuple(shares) if all(shares) else ()

    def _share(self, leader: str, epoch: Epoch, signing: Signing) -> bytes:
        """Return a signature share, or empty bytes if its nonces are unknown or were used for another signing."""
        reserved = self._by_leader.get(leader)
        commitment = signing[epoch.index]
        if reserved is None or commitment is None:
            return b""
        if commitment in reserved.answers:
            # These nonces have been used. Repeat the share only for the very same signing.
            epoch_number, digest, share = reserved.answers[commitment]
            return share if (epoch_number, digest) == (epoch.number, signing.digest) else b""
        nonces = reserved.unused.pop(commitment, None)
        if nonces is None:
            return b""
        try:
            share = signing.share(epoch.index, nonces, epoch.secret_share)
        except ValueError:
            # Another signer's commitment is invalid. The nonces are discarded regardless.
            return b""
        reserved.answers[commitment] = epoch.number, signing.digest, share
        if len(reserved.answers) > _MAX_ANSWERS:
            oldest = next(iter(reserved.answers))
            del reserved.answers[oldest]
        return share
