"""The one test for whether the next replica may be restarted, which backs `cluster wait --all` and `/readyz?all`.

It passes once the verdict is that the cluster can sign, every replica is back, and the others would keep signing
without any one of them. The replica works out the last part (`diagnosis/status/restart.py`).
"""

from __future__ import annotations

from collections.abc import Iterator

from cmkms.diagnosis.verdict import obstacles
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.status import NodeStatus, describe_guard
from cmkms.monitoring.summaries import group_by_text, name_some, summarize_problems
from cmkms.problems.restart import AwaitsFirstBlock


def restart_obstacles(status: NodeStatus) -> list[str]:
    """Return the reasons not to restart a replica now, if any."""
    risks = ((chain.chain_id, risk) for chain in status.chains for risk in _risks(status, chain))
    # An outage or an absent replica is also a risk, which need not be reported twice.
    return [*obstacles(status), *_absent(status)] or [*summarize_problems(risks)]


def _absent(status: NodeStatus) -> Iterator[str]:
    """Describe the replicas that are not back yet. Replicas restart one at a time, even if two could be spared."""
    for replica in status.replicas:
        if not replica.connected:
            yield f"{replica.id}: {replica.absence}"
            continue
        states = {guard.chain_id: guard.state for guard in replica.guards}
        for chain_id in status.chain_ids:
            states.setdefault(chain_id, "unknown")
        chains_by_state = group_by_text((state, chain_id) for chain_id, state in states.items())
        for state, chains in chains_by_state.items():
            if state != "armed":
                yield f"{replica.id}: guard for {name_some(chains)}: {describe_guard(state)}"
    for tasks in status.guard_tasks().values():
        yield from tasks


def _risks(status: NodeStatus, chain: ChainStatus) -> tuple[str, ...]:
    if chain.restart_risks is not None:
        return chain.restart_risks
    # A replica of an earlier release reports no risks, so derive them from its other fields.
    if chain.spare == 0 and len(chain.participants) > chain.needed:
        return ("restarting a replica could stop signing; `cmkms status` shows why",)
    return (str(AwaitsFirstBlock(status.id)),) if chain.awaits_block else ()
