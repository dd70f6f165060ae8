"""Date a commit as CometBFT dates the next block: by the median time of its precommits, weighted by voting power.

The validators that signed at that time or later hold over a third of the power, so the round had no quorum before it.
A median by head count or an average would let a few small validators with fast clocks make an old block look new.
"""

from collections.abc import Mapping
from contextlib import suppress
from itertools import accumulate

from cmkms.monitoring.times import unix
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.power_cache import LARGE_SET, PowerCache, SetKey
from cmkms.nodes.rpc.replies import Commit, SignedHeader


class CommitDates:
    """Dates one node's commits. `sets` holds that node's validator sets."""

    def __init__(self, sets: PowerCache) -> None:
        self._sets = sets

    def estimate(self, signed: SignedHeader) -> float | None:
        """Date a commit without a request. If its validator set is not cached, the result is only a lower bound."""
        return _date(signed.commit, self._sets.get(_cache_key(signed)) or {})

    def read(self, signed: SignedHeader) -> float | None:
        """Like `estimate`, but first request the validator set if necessary. A large one is not waited for."""
        read = self._sets.read_briefly if len(signed.commit.signatures) > LARGE_SET else self._sets.read
        with suppress(RpcError):  # A proxy may not allow this call.
            read(_cache_key(signed), signed.commit.height)
        return self.estimate(signed)


def _cache_key(signed: SignedHeader) -> SetKey:
    """Return the cache key for a commit's validator set: its hash or, failing that, the height."""
    if signed.header and signed.header.validators_hash:
        return signed.header.validators_hash
    return signed.commit.height


def _date(commit: Commit, powers: Mapping[str, int]) -> float | None:
    """Return the median time of a commit's precommits, weighted by voting power, or None if it has no valid time.

    If any signer's power is unknown, this returns the earliest time instead, which cannot be later than the median.
    """
    # Each vote is a pair of its time and its voting power, with 0 for whichever is unknown.
    votes = sorted(
        (unix(signature.timestamp) or 0.0, powers.get((signature.validator_address or "").upper(), 0))
        for signature in commit.signatures
        if not signature.is_absent
    )
    weights = [power for _, power in votes]
    total = sum(weights) if all(weights) else 0  # With a total of 0, the earliest vote already reaches half.
    # The median is the first vote at which the cumulative power reaches half of the total.
    dates = (time for (time, _), cumulative in zip(votes, accumulate(weights), strict=True) if 2 * cumulative >= total)
    date = next(dates, 0.0)
    return date if date > 0 else None
