"""The readiness checks behind `cluster wait` and `/readyz`. Each returns the reasons why it fails, if any.

All of them start from the verdict, so none can pass while a chain cannot sign.
"""

from collections.abc import Iterator
from urllib.parse import urlsplit

from cmkms.core.errors import OperatorError
from cmkms.diagnosis.summary import NO_CHAINS, one_line_each, worst_first
from cmkms.monitoring.chain_status import ChainStatus, GuardState
from cmkms.monitoring.status import NodeStatus, describe_guard
from cmkms.monitoring.summaries import group_by_text, name_some, summarize_problems
from cmkms.problems.inclusion import SameRelayId


def obstacles(status: NodeStatus) -> list[str]:
    """Return the reasons why the cluster cannot sign or is in danger of double-signing."""
    if not status.chains:
        return [NO_CHAINS]
    return one_line_each(chain for chain in worst_first(status) if not chain.can_sign)


# ------------------------------------------------------------------------------------------------- restarting a replica


def restart_obstacles(status: NodeStatus) -> list[str]:
    """Return the reasons not to restart a replica now.

    Every replica must be back, and the others must be able to sign without any one of them (`status/restart.py`).
    """
    risks = ((chain.chain_id, risk) for chain in status.chains for risk in chain.restart_risks)
    # An outage or an absent replica is also a risk, which need not be reported twice.
    return [*obstacles(status), *_absent(status)] or [*summarize_problems(risks)]


def _absent(status: NodeStatus) -> Iterator[str]:
    """Describe the replicas that are not back yet. Replicas restart one at a time, even if two could be spared."""
    for replica in status.replicas:
        if not replica.connected:
            yield f"{replica.id}: {replica.absence}"
            continue
        states: dict[str, str] = {guard.chain_id: guard.state for guard in replica.guards}
        for chain_id in status.chain_ids:
            states.setdefault(chain_id, "unknown")
        chains_by_state = group_by_text((state, chain_id) for chain_id, state in states.items())
        for state, chains in chains_by_state.items():
            if state != GuardState.ACTIVE:
                yield f"{replica.id}: guard for {name_some(chains)}: {describe_guard(state)}"
    for tasks in status.guard_tasks().values():
        yield from tasks


def lost_nodes(status: NodeStatus) -> list[str]:
    """Describe the chains that have signed before and could sign now, but have no node."""
    ready = (chain for chain in worst_first(status) if chain.can_sign)
    return one_line_each(chain for chain in ready if chain.last_signed and not chain.served)


# ------------------------------------------------------------------------------------------------------ stopping a node


def stop_obstacles(status: NodeStatus, name: str) -> list[str]:
    """Return the reasons not to stop the node that `name` refers to, on any chain that it runs.

    Raises:
        OperatorError: If the name is unknown or ambiguous, or the node is the only one that a chain has.
    """
    address = _address_named(status, name)
    at_node = [chain for chain in status.chains if any(link.address == address for link in chain.connections)]
    running = [chain for chain in at_node if not chain.is_inactive and not chain.is_on_standby]
    if alone := [chain.chain_id for chain in running if len(chain.connections) == 1]:
        raise OperatorError(f"{address} is the only node for {name_some(alone)}, so stopping it stops the validator")
    if not running:
        return [f"{address} is running no active chain, so nothing shows that another node can take over"]
    reasons = ((chain.chain_id, why) for chain in running for why in _why_needed(chain, address))
    return obstacles(status.restricted_to({chain.chain_id for chain in running})) or [*summarize_problems(reasons)]


def _address_named(status: NodeStatus, name: str) -> str:
    """Return the configured address that `name` gives in full or in part."""
    addresses = [*dict.fromkeys(link.address for chain in status.chains for link in chain.connections)]
    matches = [address for address in addresses if name.strip().lower() in _spellings(address.lower())]
    if len(matches) != 1:
        problem = "matches several nodes" if matches else "is not in `validator_addr`, which lists"
        raise OperatorError(f"{name!r} {problem}: {', '.join(matches or addresses)}")
    return matches[0]


def _spellings(address: str) -> set[str]:
    """Return an address with and without its scheme, ID and port, and the first label of its host name."""
    parts = urlsplit(address)
    host = parts.hostname or parts.path
    without_id = parts.netloc.rpartition("@")[2] + parts.path
    spellings = {address, parts.netloc + parts.path, f"{parts.scheme}://{without_id}", without_id, host}
    return spellings | {host.partition(".")[0]} if host[:1].isalpha() else spellings


def _why_needed(chain: ChainStatus, address: str) -> list[str]:
    """Return the reasons why a chain cannot do without the node at an address."""
    if same_id := chain.warnings.get(SameRelayId.code):
        return [same_id]  # The other address may lead to this very node.
    distinct = chain.distinct_nodes.values()
    voting = [node for node in chain.nodes if node.is_voting and node.address in distinct]
    others = [node for node in voting if node.address != address]
    if not others:
        return ["no other node is voting"]
    if len(others) == len(voting):
        return []  # This node is not voting anyway.
    if all(node.fault for node in others):
        return [node.fault_text for node in others]
    return []
