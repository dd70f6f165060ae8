"""What the detectors in `status/` have found about one chain, from which `verdict.py` reaches its verdict."""

from msgspec import Struct

from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.health import Participant
from cmkms.problems import Problem


class Findings(Struct, frozen=True):
    """One chain's facts and typed problems, none of which is ranked yet."""

    chain: ChainStatus
    """The chain's status, without the fields that describe problems."""
    members: tuple[Participant, ...] = ()
    """The members, each with whatever keeps it from taking part."""
    danger: Problem | None = None
    """A sign of another signer."""
    obstacle: Problem | None = None
    """Why the cluster would not sign the next vote."""
    task: Problem | None = None
    """What an operator must do before the next vote, although the replicas are ready."""
    notice: Problem | None = None
    """A problem outside cmkms, such as jail or nil votes."""
    warnings: tuple[Problem, ...] = ()
    """The problems that need attention even while votes are being signed."""
    sentries: tuple[Problem, ...] = ()
    """The problems of the endpoints in `rpc`."""
    key_notice: Problem | None = None
    """Any problem with this replica's copy of the key."""
