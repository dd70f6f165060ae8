"""Diagnose the cluster from the running replica's status, or the local guards if no replica is running."""

import time
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cmkms.core.votes.hrs import MAX_HEIGHT
from cmkms.core.votes.names import signs_for
from cmkms.diagnosis.doctor import Finding
from cmkms.diagnosis.ranking import NO_SPARE
from cmkms.diagnosis.status.obstacles import exclusion
from cmkms.diagnosis.summary import summary, worst_first
from cmkms.diagnosis.views.tables import replica_rows
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.status import NodeStatus, PeerStatus
from cmkms.monitoring.times import to_minute
from cmkms.monitoring.verdict import Severity
from cmkms.nodes.rpc.agreement import combine
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.validator import ValidatorReader
from cmkms.nodes.rpc_observer import RpcObserver
from cmkms.problems.host import (
    KeyNeeded,
    LoadBalancer,
    NeededKeyLacksSentry,
    NoSentry,
    NoSlashingFigures,
    RpcCatchingUp,
    RpcOfOtherChain,
    SentriesUnusable,
)
from cmkms.problems.inclusion import LockNotKept
from cmkms.problems.problem import Several
from cmkms.problems.signing import TooFew
from cmkms.replica.home.guard_opening import inspect_guard, recovery_hint
from cmkms.replica.home.guard_recovery import may_have_been_active
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.rotation.files import retired_addresses

_SURVEY_SECONDS: Final = 3.0
"""Time limit for probing a slow endpoint for additional backends."""


def diagnose_cluster(status: NodeStatus) -> Iterator[Finding]:
    overall = summary(status)
    text = "; ".join(filter(None, (overall.headline(overall.outcome.words), overall.evidence)))
    yield Finding(overall.tone, "signing", text, overall.code)
    if status.maintenance:
        yield Finding(Severity.WARNING, "signing", f"maintenance until {to_minute(status.maintenance)} UTC")
    for chain in worst_first(status):
        yield from _diagnose_chain(status, chain)
    notes = {row.id: "; ".join(row.notes) for row in replica_rows(status)}
    yield from (_diagnose_peer(peer, notes[peer.id], status.version) for peer in status.peers)


def _diagnose_chain(status: NodeStatus, chain: ChainStatus) -> Iterator[Finding]:
    verdict = chain.verdict
    if verdict.why and verdict.code != NO_SPARE:  # Each replica has a finding of its own below.
        yield Finding(verdict.tone, "signing", f"{chain.chain_id}: {verdict.explanation}", verdict.code)
    yield from (Finding(Severity.WARNING, "signing", f"{chain.chain_id}: {other}") for other in verdict.others)
    # Under any other obstacle, the members' problems would only repeat it.
    if chain.can_sign or verdict.code == TooFew.code:
        for member in chain.participants:
            # A replica without a node is advised to run doctor. For this replica, show the diagnosis without that.
            node_problem = member.diagnosis if member.replica == status.id else member.node
            problem = member.trouble or node_problem
            if problem and not member.is_offline:
                yield Finding(Severity.ERROR, "signing", f"{member.replica}: {problem}")
    if chain.lock_notice:
        yield Finding(Severity.WARNING, "nodes", f"{chain.chain_id}: {chain.lock_notice}", LockNotKept.code)
    for node in chain.connections:
        tone, text = status.describe(node, chain)
        yield Finding(tone, node.address, text)


def diagnose_guard(loaded: LoadedKey) -> Finding:
    report = inspect_guard(loaded.files)
    chain = report.chain_id
    if not report.problems:
        return Finding(Severity.GOOD, chain, "the guard is active")
    problem = Several(report.problems)
    code = report.problems[0].code
    is_merely_inactive = report.disabled is None and not may_have_been_active(loaded.files)
    if is_merely_inactive:
        return Finding(Severity.WARNING, chain, f"guard: {problem}", code)
    if report.successors:  # This replica has been removed from the cluster.
        return Finding(Severity.WARNING, chain, f"{problem}; stop it and remove its key", code)
    hint = recovery_hint(loaded.files)
    includes_hint = any(hint in reported.causes for reported in report.problems)
    if includes_hint:
        return Finding(Severity.ERROR, chain, f"guard: {problem}", code)
    return Finding(Severity.ERROR, chain, f"guard: {problem}. What to do: {hint}", code)


def _diagnose_peer(peer: PeerStatus, notes: str, own_release: str) -> Finding:
    if not peer.connected:
        return Finding(Severity.ERROR, peer.id, peer.absence)
    if peer.release and peer.release != own_release:
        notes += "; upgrade the older one"
    return Finding(Severity.WARNING if notes else Severity.GOOD, peer.id, notes or f"connected, cmkms {peer.release}")


def diagnose_validators(rpc: str, all_keys: list[LoadedKey]) -> Iterator[Finding]:
    """Check that our key for the node's chain is in that chain's validator set."""
    try:
        snapshot = ChainSnapshot(rpc)
        node = snapshot.node
        network = snapshot.network
        keys = [loaded for loaded in all_keys if signs_for(loaded.config.id, network)]
        if not keys:
            ours = ", ".join(dict.fromkeys(key.config.chain_id for key in all_keys))
            ours = ours or "no chain, because none of the keys is ready"
            other = node.endpoint.quote(network)
            yield Finding.of(Severity.ERROR, "validator", RpcOfOtherChain(node.name, other, ours))
            return
        if snapshot.is_catching_up:
            yield Finding.of(Severity.WARNING, "validator", RpcCatchingUp(node.name))
        yield from _diagnose_validator_set(snapshot, keys)
    except RpcError as error:
        yield Finding(Severity.ERROR, "validator", str(error))


def diagnose_witnesses(loaded: LoadedKey) -> Iterator[Finding]:
    """Query each `rpc` endpoint as a guard does to verify its watermark, and warn about load balancers."""
    sentries = []
    problems = []
    chain_id = loaded.config.chain_id
    chain_needs_key = is_only_validator = False
    addresses = {loaded.key.address, *retired_addresses(loaded.files.home, chain_id)}
    for node in map(NodeRpc, loaded.config.rpc):
        observer = RpcObserver(node, loaded.config.id, loaded.key.address, addresses)
        _discover_backends(observer)
        blocks, problem = observer.inspect(MAX_HEIGHT)
        if problem:
            problems.append(str(problem))
        elif blocks and not blocks.is_own:
            sentries.append(node.name)
        if blocks and blocks.needs_key:
            chain_needs_key = True
            is_only_validator = blocks.is_only_validator
        if (count := len(observer.backends.ids)) > 1:
            yield Finding.of(
                Severity.WARNING, "rpc", LoadBalancer(node.name, count, observer.backends.has_own_node, chain_id)
            )
    has_only_own_nodes = not sentries and not problems
    if chain_needs_key and has_only_own_nodes and not is_only_validator:
        yield Finding.of(Severity.WARNING, "rpc", NeededKeyLacksSentry())
        return
    yield _summarize_sentries(chain_id, sentries, problems)
    if chain_needs_key and not has_only_own_nodes:
        yield Finding.of(Severity.WARNING, "rpc", KeyNeeded(chain_id))


def _discover_backends(observer: RpcObserver) -> None:
    deadline = time.monotonic() + _SURVEY_SECONDS
    for _ in observer.survey():  # Each step sends one request.
        if time.monotonic() > deadline:
            return


def _summarize_sentries(chain_id: str, sentries: list[str], problems: list[str]) -> Finding:
    if problems:
        return Finding.of(Severity.WARNING, "rpc", SentriesUnusable(". ".join(problems), chain_id))
    if sentries:
        verb = "reports" if len(sentries) == 1 else "report"
        return Finding(Severity.GOOD, "rpc", f"{' and '.join(sentries)} {verb} what the {chain_id} key has signed")
    return Finding.of(Severity.WARNING, "rpc", NoSentry(chain_id))


def _diagnose_validator_set(snapshot: ChainSnapshot, keys: list[LoadedKey]) -> Iterator[Finding]:
    node = snapshot.node
    powers = snapshot.powers
    # During a rotation, only one of the keys is in the set.
    current = next((loaded for loaded in keys if loaded.key.address.upper() in powers), keys[0])
    chain_id = current.config.chain_id
    address = current.key.address
    power = powers.get(current.key.address.upper())
    report = combine([ValidatorReader(node, loaded.config.id, loaded.key.address).read().report for loaded in keys])
    if excluded := exclusion(replace(report, is_outside=power is None)):
        yield Finding(Severity.ERROR, "validator", f"{chain_id}: {excluded}", excluded.code)
    else:
        text = f"{address} is in the validator set of {chain_id} with voting power {power}, according to {node.name}"
        yield Finding(Severity.GOOD, "validator", text)
    if report.incomplete:
        yield Finding.of(Severity.WARNING, "validator", NoSlashingFigures(report.incomplete))
