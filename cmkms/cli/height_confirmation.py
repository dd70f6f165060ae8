"""`cmkms chain allow-height`: show the evidence about a held vote, take the confirmation, and say what happens next."""

import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Final

import typer

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.options import Chain, ConfirmChain, HomeDir, Yes, argument
from cmkms.cli.replica_client import ON_A_SECOND_REPLICA, ReplicaClient, ask_status
from cmkms.cli.tables import aligned
from cmkms.cli.terminal import confirm_by_chain_id, printable
from cmkms.common.reports import ProofReason
from cmkms.core.errors import CmkmsError, OperatorError, UnavailableError
from cmkms.core.guard.liveness_marker import LIFETIME_SECONDS
from cmkms.core.votes.names import ChainId, chain_of
from cmkms.monitoring.chain_status import GuardEvidence, ProofEvidence
from cmkms.monitoring.summaries import group_by_text
from cmkms.monitoring.times import duration, to_second, unix
from cmkms.problems.signing import UNSIGNED
from cmkms.replica.control.requests import GetConfirmation, GetKeyHistory, OpenHeight

_DELIVERY_SECONDS: Final = 10.0
"""How long to wait for the peers to report a confirmation, which normally takes one heartbeat."""
_REASONS: Final[Mapping[ProofReason, str]] = {
    ProofReason.NO_MARKER: "the host's memory has no trace of the guard, as after a reboot, a move or a restore",
    ProofReason.EXPIRED_MARKER: (
        f"the replica was stopped for over {LIFETIME_SECONDS:.0f} s, so its home could have run on another host"
    ),
    ProofReason.CHANGED_FILE: "the guard file is not as the last process left it, as after a restore",
    ProofReason.MEMBERSHIP: "the guard took its starting point from others, which may have been restored",
    ProofReason.HANDED_OVER: "the key was activated, imported or reclaimed, so it may have signed without the guard",
    ProofReason.UNKNOWN_VOTE: "a block had a vote by this key that the guard had not recorded",
}
_NEXT_STEP: Final = (
    "Start the node now if it is stopped. If a running node does not repeat its request, follow the advice in "
    "`cmkms status`. A confirmation ends when the last connected node disconnects, so keep any node that is crashing "
    "stopped until the validator has voted."
)


def allow_height(
    chain: Chain,
    height: Annotated[int, argument("HEIGHT", "The first height at which the key has signed nothing.", min=1)],
    home: HomeDir = None,
    yes: Yes = False,
    confirm: ConfirmChain = None,
) -> None:
    """Confirm that a height is unsigned, so that the guards sign it.

    After a reboot, a restore or a move from another signer, cmkms waits for proof that a height is unsigned. If the
    status asks for a confirmation, run this on one replica while a majority of them are running. It shows the evidence
    first. Confirm only if this key has signed nothing at HEIGHT or above, apart from votes that the guards still have
    on record. The confirmation is void once the node disconnects or the replicas restart.

    The command refuses a round in which an endpoint shows a vote that the guards lack. It succeeds once enough guards
    to sign have the confirmation, which the log and `cmkms history` record.
    """
    key_id = ReplicaClient(home, chain).call(GetKeyHistory()).key_id
    chain_id = chain_of(key_id)
    replica = ReplicaClient(home, key_id)
    if obstacle := replica.call(GetConfirmation(height=height)).obstacle:
        raise OperatorError(obstacle)
    evidence = _evidence(home, chain_id)
    for line in (*_evidence_lines(evidence), *condition(evidence, height)):
        typer.echo(printable(line), err=True)
    confirm_by_chain_id(key_id, confirm, f"lift the hold on height {height}", yes=yes)
    if replica.call(OpenHeight(height=height)).needs_second_replica:
        raise UnavailableError(f"height {height} is confirmed on this replica, but {ON_A_SECOND_REPLICA}")

    def require_quorum() -> None:
        if not replica.call(GetConfirmation(height=height)).has_quorum:
            raise NotYetError("too few guards have received the confirmation")

    Deadline(_DELIVERY_SECONDS).wait_for(require_quorum, "Check `cmkms status`, and run this command again")
    typer.echo(printable(f"done: {chain_id} can sign height {height} and above"))
    typer.echo(printable(_NEXT_STEP))


def _evidence(home: str | None, chain_id: ChainId) -> ProofEvidence:
    """Return the evidence in a chain's status. An unavailable status must not stand in the way of a confirmation."""
    with suppress(CmkmsError):
        if proof := ask_status(home).only(chain_id).chains[0].proof:
            return proof
    return ProofEvidence(guards=(), endpoints={})


def _evidence_lines(evidence: ProofEvidence) -> Iterator[str]:
    reasons = group_by_text((_REASONS[guard.reason], guard.replica) for guard in evidence.guards if guard.reason)
    for reason, replicas in reasons.items():
        yield f"Proof is needed on {', '.join(replicas)}: {reason}."
    if evidence.guards:
        yield ""
        yield from aligned(("replica", "host booted (UTC)", "last recorded vote"), [*map(_row, evidence.guards)])
        yield ""
        yield from (f"{endpoint}: {finding}" for endpoint, finding in evidence.endpoints.items())
        yield "" if evidence.endpoints else "`rpc` lists no endpoint, so nothing shows what the chain has received.\n"


def _row(guard: GuardEvidence) -> tuple[str, str, str]:
    voted = f", {_describe_time(guard.voted_at)}" if guard.voted_at else ""
    return guard.replica, _describe_time(guard.booted_at), guard.last_vote + voted


def _describe_time(timestamp: str) -> str:
    if (seconds := unix(timestamp)) is None:
        return "unknown"
    return f"{to_second(timestamp)} ({duration(max(0.0, time.time() - seconds))} ago)"


def condition(evidence: ProofEvidence, height: int) -> Iterator[str]:
    """State the condition that the evidence cannot show. Only the operator can know that it holds."""
    if evidence.unknown_vote:
        yield f"WARNING: an endpoint shows a {evidence.unknown_vote} by this key, which no guard has recorded."
    elif any(guard.reason is ProofReason.UNKNOWN_VOTE for guard in evidence.guards):
        yield "WARNING: a block had a vote by this key that the guards had not recorded, and there may be later ones."
    yield f"Confirm only if {UNSIGNED.format(height=height)}. Otherwise, the validator can double-sign."
    yield "This concerns only votes that the guards have not recorded."
    yield "Examples are another signer's votes, and those from before a host was restored, moved or rebuilt."
