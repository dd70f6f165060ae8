"""The status of a key's shares, as reported by the control socket and the key servers."""

from msgspec import Struct, field

from cmkms.core.votes.names import KeyId


class SharesStatus(Struct, frozen=True, kw_only=True):
    """One replica's view of a key's shares. It contains no secrets.

    Attributes:
        key_id: The key ID.
        pub_key: The public key in hex, or empty until it has been generated.
        is_whole: Whether every replica still holds the whole key.
        epoch: The number of the current share set, or 0 if there is none.
        dealt_at: When that set was dealt (Unix time), or 0 if a single host generated it.
        overdue_since: When a resharing became due, or 0 if none is due.
        threshold: How many of the current shares a signature needs.
        share_count: How many shares the current set has.
        next_threshold: The threshold of the next set.
        threshold_reason: The operator's reason for a non-default threshold.
        renew_seconds: The resharing interval, or 0 if scheduled resharing is disabled.
        keeps_old: Whether this replica retains a share from before the last change.
        is_splitting: Whether an operator has told this replica to split the whole key.
        is_under_way: Whether new shares are being dealt or are awaiting confirmation.
        waiting_for: A description of what is delaying the next set, or empty if nothing is.
        holders: A description of each replica's share.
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
