"""The advice below a headline: what to run, and on which replica."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from cmkms.monitoring.can_sign import STOP_OLD_SIGNER, Code, ReplicaHealth
from cmkms.monitoring.headline import Headline
from cmkms.monitoring.status import ChainStatus, NodeStatus
from cmkms.monitoring.troubleshooting import what_to_run

_COMMAND: Final = re.compile(r"`cmkms [^`]+`(?: on (?:one|every|each) replica)?")
_IN_MESSAGE: Final = "the command in the message"


def advice(status: NodeStatus, shown: Headline) -> list[tuple[str, str]]:
    found = []
    for code, about in shown.codes.items():
        chains = [chain for chain in status.chains if chain.code == code]
        if text := _what_to_do(status, code, chains):
            found.append((about, text))
    return found


def _what_to_do(status: NodeStatus, code: str, chains: Sequence[ChainStatus]) -> str:
    others = [peer.id for peer in status.peers]
    lacking = {part.replica: part for chain in chains for part in chain.parts if part.trouble or part.node}
    steps = dict.fromkeys(_remedy(part, _on_replica(status, part.replica)) for part in lacking.values())
    match code:
        case Code.TOO_FEW | Code.NO_SPARE if steps or code == Code.TOO_FEW:
            return "; ".join(steps) or "`cmkms doctor`"
        case Code.NO_SPARE:
            return (
                "nothing, or add a replica, so that one can fail: `cmkms cluster add LINE`, with the line that "
                "`cmkms identity show` prints there"
            )
        case Code.NO_ANSWER:
            return "; ".join([*steps, f"`cmkms history`{_on_replica(status, status.leader_id)}"])
        case Code.KEY_FAILS:
            return f"`cmkms key check`{_on_replica(status, status.leader_id)}"
        case Code.LEADER_CUT_OFF:
            return f"if it stays: `cmkms doctor`{_on_replica(status, status.leader_id)}"
        case Code.NO_LEADER if others:
            return f"if it stays: `cmkms status` on {others[0]}"
        case Code.THIS_MACHINE if any("config.toml" in trouble for trouble in status.troubles):
            if all("restart this replica" in trouble for trouble in status.troubles):
                return "`cmkms config check`; if it is good, `sudo systemctl restart cmkms`"
            # The replica signs with the former settings, and would not start with the new ones.
            return "correct what the message names before this replica restarts. `cmkms config check` shows mistakes"
        case Code.NOT_LISTED if others:
            return f"`cmkms cluster add LINE` on {others[0]}, with the line that `cmkms identity show` prints here"
    return _from_manual(code, chains)


def _from_manual(code: str, chains: Sequence[ChainStatus]) -> str:
    """Return the remedy from the troubleshooting page, with the commands that the messages name."""
    in_message = ", or ".join(
        dict.fromkeys(command for chain in chains for command in _COMMAND.findall(chain.waiting_for))
    )
    if not in_message or code != Code.NOT_READY:
        return what_to_run(code).replace(_IN_MESSAGE, in_message or _IN_MESSAGE)
    is_cut_over = any(STOP_OLD_SIGNER in chain.waiting_for for chain in chains)
    return f"{STOP_OLD_SIGNER}, then {in_message}" if is_cut_over else in_message


def _on_replica(status: NodeStatus, replica: str) -> str:
    return f" on {replica}" if replica and replica != status.id else ""


def _remedy(part: ReplicaHealth, on: str) -> str:
    if part.away:
        return f"`sudo systemctl start cmkms`{on}, then `cmkms doctor`{on}"
    if command := _COMMAND.search(part.trouble):
        return f"{command[0]}{on}"
    return f"`cmkms {'doctor' if part.guard or part.node else 'key check'}`{on}"
