"""The status of a key's shares, as reported by the control socket and the key servers."""

from msgspec import Struct, field

from cmkms.core.votes.names import KeyId


class SharesStatus(Struct, frozen=True, kw_only=True):
    """One replica's view of a key's shares. It contains no secrets."""

    key_id: KeyId = field(name="chain")
    """The key ID."""
    pub_key: str = field(name="key")
    """The public key in hex, or empty until it has been generated."""
    is_whole: bool = field(name="whole")
    """Whether every replica still holds the whole key."""
    epoch: int
    """The number of the current share set, or 0 if there is none."""
    dealt_at: int = field(name="since")
    """When that set was dealt (Unix time), or 0 if a single host generated it."""
    overdue_since: int = field(name="overdue")
    """When a resharing became due, or 0 if none is due."""
    threshold: int
    """How many of the current shares a signature needs."""
    share_count: int = field(name="shares")
    """How many shares the current set has."""
    next_threshold: int
    """The threshold of the next set."""
    threshold_reason: str = field(name="why_threshold")
    """The operator's reason for a non-default threshold."""
    renew_seconds: float
    """The resharing interval, or 0 if scheduled resharing is disabled."""
    keeps_old: bool
    """Whether this replica retains a share from before the last change."""
    is_splitting: bool = field(name="splitting")
    """Whether an operator has told this replica to split the whole key."""
    is_under_way: bool = field(name="under_way")
    """Whether new shares are being dealt or are awaiting confirmation."""
    waiting_for: str = field(name="why")
    """A description of what is delaying the next set, or empty if nothing is."""
    holders: dict[str, str]
    """A description of each replica's share."""
