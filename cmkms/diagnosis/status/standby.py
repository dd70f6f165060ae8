"""The status of a chain that shares its nodes with another one, as the two sides of a hard fork do."""

from collections.abc import Iterable

from msgspec.structs import replace

from cmkms.config.model import NodeConfig
from cmkms.diagnosis.findings import Findings
from cmkms.diagnosis.status.restart import restart_risks
from cmkms.monitoring.chain_status import Inclusion, InclusionState
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.problems.inclusion import ForkHasOtherKey
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.rotation.rotation import KeyRotation


def siblings_of(key: OpenKey, config: NodeConfig, rotation: KeyRotation) -> list[OpenKey]:
    """Return the current keys of the other chains that list all of this chain's nodes."""
    chains_by_node = [{*config.chains_at(address)} for address in key.config.validator_addrs]
    others = set.intersection(*chains_by_node) - {key.chain_id} if chains_by_node else set()
    return [keys.in_use for other in sorted(others) if (keys := rotation.keys(other))]


def running_instead(key: OpenKey, siblings: Iterable[OpenKey], recent: RecentRequests) -> OpenKey | None:
    """Return the chain that this chain's nodes are running instead, if there is evidence of one.

    That is the chain for which they last requested a vote or, if they have requested none, the one that the endpoints
    in `rpc` are on.
    """
    own_report = key.on_chain.monitored_report
    if own_report is not None and own_report.is_current:
        return None  # A chain that is producing blocks is never on standby, because the nodes may have missed the fork.

    def evidence(candidate: OpenKey) -> tuple[float, bool]:
        """Rank a chain by how recent its last request is, and then by whether an endpoint is on it."""
        report = candidate.on_chain.monitored_report
        has_endpoint = report is not None and report.has_responded
        return -recent.quiet_seconds(candidate.chain_id), has_endpoint

    running = max((key, *siblings), key=evidence)  # In a tie, this chain comes first and so is not on standby.
    return None if running is key else running


def on_standby(found: Findings, key: OpenKey, running: OpenKey) -> Findings:
    """Drop the findings about votes, nodes and endpoints, because no vote is due and no endpoint shows this chain."""
    chain = replace(
        found.chain,
        on_chain=None,
        rpc=(),
        awaits_block=False,
        lock_notice="",
        restart_risks=restart_risks(key, (), is_on_standby=True),
        inclusion=Inclusion(InclusionState.STANDBY, f"on standby, because its node is running {running.chain_id}"),
    )
    warnings = () if key.address == running.address else (ForkHasOtherKey(running.chain_id),)
    return replace(found, chain=chain, sentries=(), warnings=warnings)
