"""The model of a chain: when its blocks were committed, what the key has signed, and what its nodes show."""

from typing import NamedTuple

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.votes.hrs import HRS, Step
from tests.sim.verification.hosts import intern, memoized
from tests.support.guard_records import CHAIN, NOW

GENESIS = NOW - 1000
OWN_NODE, SENTRY = "own node", "sentry"
CURRENT, BEHIND, SILENT, OLD_CHAIN = "current", "behind", "silent", "on the old chain"
_OLD_HEIGHT = 100


class Signature(NamedTuple):
    """A vote that the key has signed.

    Attributes:
        signer: The ID of the roster that signed it, or one of the other signers in `events.py`.
        exposure: What has happened while a quorum did not know of it (see `exceptions.py`).
    """

    hrs: HRS
    signer: object
    at: int
    is_in_commit: bool = False
    exposure: frozenset = frozenset()


class Chain(NamedTuple):
    """`commits[h]` is when block h was committed. A reset keeps the genesis time, which is at index 0."""

    commits: tuple = (GENESIS,)
    signatures: tuple = ()
    reset_at: int | None = None
    needs_key: bool = False

    @property
    def head(self):
        """The height that is being voted on."""
        return len(self.commits)

    def signature_at(self, hrs):
        return next((signature for signature in self.signatures if signature.hrs == hrs), None)

    def signed(self, signature):
        if self.signature_at(signature.hrs):
            return self
        return self._replace(signatures=tuple(sorted((*self.signatures, signature), key=lambda one: one.hrs)))

    def committed(self, now):
        last = HRS(self.head, 0, Step.PRECOMMIT)
        signatures = tuple(one._replace(is_in_commit=True) if one.hrs == last else one for one in self.signatures)
        return self._replace(commits=(*self.commits, now), signatures=signatures)


@memoized
def responses(chain, endpoints, height, sentry):
    """Return the nodes' responses to a query about `height`. The validator's own node is the quicker one."""
    found = []
    if OWN_NODE in endpoints:
        found.append((OWN_NODE, _observed(chain, height, height - 1, is_own=True)))
    if SENTRY in endpoints and sentry is not SILENT:
        found.append((SENTRY, _observed_by_sentry(chain, height, sentry)))
    return intern(tuple(found))


def _observed_by_sentry(chain, height, sentry):
    if sentry is OLD_CHAIN:
        made = GENESIS + height if height > 1 else None
        return ChainObservation(CHAIN, height, _OLD_HEIGHT, made, newest_at=chain.reset_at - 1)
    if sentry is BEHIND:
        return _observed(chain, height, max(height - 2, 0))
    votes = [signature for signature in chain.signatures if signature.hrs.height == height]
    if height < chain.head:
        return _observed(chain, height, chain.head - 1, is_in_commit=any(vote.is_in_commit for vote in votes))
    return _observed(chain, height, chain.head - 1, round=0, voted=max((vote.hrs for vote in votes), default=None))


def _observed(chain, height, newest, **more):
    # A block's timestamp is the time at which its predecessor was committed.
    made = chain.commits[height - 1] if 0 < height - 1 <= newest else None
    newest_at = chain.commits[newest - 1] if newest else None
    return ChainObservation(CHAIN, height, newest, made, needs_key=chain.needs_key, newest_at=newest_at, **more)
