"""The advice shown under a status headline: which command to run, and on which replica.

Advice is chosen by problem code and remedy, never by matching message text.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.common.reports import Stage
from cmkms.monitoring.headline import Headline
from cmkms.monitoring.health import Code, ReplicaHealth
from cmkms.monitoring.miss_causes import CAUSE_OF, code_of
from cmkms.monitoring.status import ChainStatus, NodeStatus
from cmkms.problems import Remedy, Verbatim
from cmkms.problems.guards import SentriesSilent
from cmkms.problems.host import ConfigUnreadable, RestartNeeded
from cmkms.problems.manual import remedy_for

_DOCTOR: Final = ("cmkms", "doctor")
_KEY_CHECK: Final = Remedy(("cmkms", "key", "check"), first="restore access to the key")
_START: Final = ("sudo", "systemctl", "start", "cmkms")
_WAIT: Final = "wait a few seconds"
_ADD: Final = ("cmkms", "cluster", "add", "LINE")
_COPY_LINE: Final = "copy the LINE that `cmkms identity show` prints here"


def advice(status: NodeStatus, shown: Headline) -> list[tuple[str, str]]:
    """Return a `(chains, advice)` pair for each problem code in a headline."""
    found = []
    for code, about in shown.codes.items():
        chains = [chain for chain in status.chains if chain.code == code]
        steps = dict.fromkeys(remedy.render(status.id) for remedy in remedies(status, code, chains))
        if text := "; ".join(steps) or remedy_for(_entry_code(status, code, chains)):
            found.append((about, text))
    return found


def remedies(status: NodeStatus, code: str, chains: Sequence[ChainStatus]) -> list[Remedy]:
    """Return the commands that fix the chains with this code. If there are none, the manual's remedy applies."""
    others = [peer.id for peer in sorted(status.peers, key=lambda peer: not (peer.connected or peer.turns_away))]
    lacking = {part.replica: part for chain in chains for part in chain.parts if part.trouble or part.node}
    steps = [step for part in lacking.values() for step in _steps_for(part)]
    match code:
        case Code.TOO_FEW:
            return steps or [Remedy(_DOCTOR)]
        case Code.NO_SPARE:
            return steps
        case Code.NO_ANSWER if not any(chain.cause not in {"", code} for chain in chains):
            return [*steps, Remedy(("cmkms", "history"), status.leader_id)]
        case Code.KEY_FAILS:
            return [replace(_KEY_CHECK, replica=status.leader_id)]
        case Code.LEADER_CUT_OFF:
            return [Remedy(_DOCTOR, status.leader_id, _WAIT)]
        case Code.NO_LEADER if others:
            return [Remedy(("cmkms", "status"), others[0], _WAIT)]
        case Code.NOT_LISTED if others:
            return [Remedy(_ADD, others[0], _COPY_LINE)]
        case Code.THIS_MACHINE if {problem.code for problem in status.problems} == {RestartNeeded.code}:
            return _known(problem.remedy for problem in status.problems)
        case Code.NOT_READY | Code.CHAIN_RESET | Code.NODE_TOO_HIGH | Code.CONFIRMATION_NEEDED | Code.NODE_GAVE_UP:
            return _known(chain.remedy for chain in chains)
    return []


def _entry_code(status: NodeStatus, code: str, chains: Sequence[ChainStatus]) -> str:
    """Return the code of the most specific manual entry for `code`."""
    if code == Code.THIS_MACHINE:
        codes = [problem.code for problem in status.problems if problem.code != RestartNeeded.code]
        # An unreadable configuration takes priority, because the replica could not restart with it.
        return ConfigUnreadable.code if ConfigUnreadable.code in codes else next(iter(codes), Verbatim.code)
    if code in {Code.NOT_READY, Code.NO_ANSWER}:
        code = next((chain.cause for chain in chains if chain.cause), Verbatim.code)
    chains = chains or [chain for chain in status.chains if chain.missing or not status.served(chain)]
    if code in {Code.NO_NODE, code_of(CAUSE_OF[Stage.CONNECTION])}:
        return "no-relay" if any(node.is_relay for chain in chains for node in chain.nodes) else code
    sees_blocks = all(
        chain.rpc and not chain.rpc_lines and (chain.missing or not chain.is_unconfirmed) for chain in chains
    )
    if code in {SentriesSilent.code, code_of(CAUSE_OF[Stage.VERIFICATION])} and sees_blocks:
        return "verification-pending"
    return code


def _known(found: Iterable[Remedy | None]) -> list[Remedy]:
    return [remedy for remedy in found if remedy is not None]


def _steps_for(part: ReplicaHealth) -> list[Remedy]:
    if part.away:
        return [Remedy(_START, part.replica), Remedy(_DOCTOR, part.replica)]
    remedy = part.remedy or (Remedy(_DOCTOR) if part.guard or part.node else _KEY_CHECK)
    return [replace(remedy, replica=remedy.replica or part.replica)]
