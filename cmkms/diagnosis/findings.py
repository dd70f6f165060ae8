"""What the detectors in `status/` have found about one chain, from which `verdict.py` reaches its verdict."""

from msgspec import Struct

from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.health import Participant
from cmkms.problems import Problem


class Findings(Struct, frozen=True):
    """One chain's facts and typed problems, none of which is ranked yet.

    Attributes:
        chain: The chain's status, without the fields that describe problems.
        members: The members, each with whatever keeps it from taking part.
        danger: A sign of another signer.
        obstacle: Why the cluster would not sign the next vote.
        task: What an operator must do before the next vote, although the replicas are ready.
        notice: A problem outside cmkms, such as jail or nil votes.
        warnings: The problems that need attention even while votes are being signed.
        sentries: The problems of the endpoints in `rpc`.
        key_notice: Any problem with this replica's copy of the key.
    """

    chain: ChainStatus
    members: tuple[Participant, ...] = ()
    danger: Problem | None = None
    obstacle: Problem | None = None
    task: Problem | None = None
    notice: Problem | None = None
    warnings: tuple[Problem, ...] = ()
    sentries: tuple[Problem, ...] = ()
    key_notice: Problem | None = None
