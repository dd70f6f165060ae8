"""The state of a key's shares, as the control socket and the key servers report it."""

from __future__ import annotations

from msgspec import Struct, field

from cmkms.core.votes.names import KeyId


class SharesStatus(Struct, frozen=True, kw_only=True):
    """One replica's view of the shares of a key. It contains no secrets.

    Attributes:
        key_id: The key.
        pub_key: The public key in hex; empty until it has been generated.
        is_whole: Whether every replica still holds the whole key.
        epoch: The number of the current set of shares; 0 if there is none.
        dealt_at: When that set was dealt, in Unix seconds; 0 if a single machine generated it.
        overdue_since: When a renewal fell due; 0 if none is due.
        threshold: How many of the current shares a signature needs.
        share_count: How many shares the current set has.
        next_threshold: The threshold of the next set.
        threshold_reason: The operator's reason for a threshold other than the default.
        renew_seconds: The renewal interval; 0 if scheduled renewals are disabled.
        keeps_old: Whether this replica retains a share from before the last change.
        is_splitting: Whether an operator has ordered this replica to split the whole key.
        is_under_way: Whether new shares are being dealt or await confirmation.
        waiting_for: What delays the next set, for display; empty if nothing does.
        holders: The state of each replica's share, for display.
    """

    key_id: KeyId = field(name="chain")
    pub_key: str = field(name="key")
    is_whole: bool = field(name="whole")
    epoch: int
    dealt_at: int = field(name="since")
    overdue_since: int = field(name="overdue")
    threshold: int
    share_count: int = field(name="shares")
    next_threshold: int
    threshold_reason: str = field(name="why_threshold")
    renew_seconds: float
    keeps_old: bool
    is_splitting: bool = field(name="splitting")
    is_under_way: bool = field(name="under_way")
    waiting_for: str = field(name="why")
    holders: dict[str, str]
