"""Open a key's guard for a running replica, and log its state."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.common.reports import ProofReason
from cmkms.core.guard.activation_marker import ExpectedGuard, GuardRefusedError, readable_expected_guard
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.liveness_marker import Mark
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.core.guard.verifier import GuardClocks
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import KeyId
from cmkms.keys.guard_files import GuardFiles, load_last_issued
from cmkms.keys.state_file import SignState
from cmkms.monitoring.logs import Log
from cmkms.replica.filters.ruling import Action, Ruling
from cmkms.replica.filters.vote_filters import FilterHost, ReplicaView, VoteFilters
from cmkms.replica.filters.watermark_reset import WatermarkReset
from cmkms.replica.home.guard_index import GuardIndex
from cmkms.replica.home.guard_opening import open_guard, recovery_hint, refused_guard
from cmkms.replica.home.guard_recovery import set_unused_guards_aside
from cmkms.replica.home.guard_status import guard_status
from cmkms.replica.home.key_loading import LoadedKey, noise_identity
from cmkms.replica.membership.guard_set import Membership
from cmkms.replica.ports import Ports, RpcNodes
from cmkms.signing.last_signature import Signatures


@dataclass(slots=True)
class ReplicaHost:
    """The `GuardHost` implementation for a running replica."""

    key_id: KeyId
    others: OtherReplicas
    membership: Membership
    signatures: Signatures
    rpc: RpcNodes
    status_changed: Callable[[], None]
    synced: Callable[[float], None]
    on_disabled: Callable[[KeyId, str, bool], None]
    log: Log
    clock: Callable[[], float]
    signs_without_proof: bool
    filters: VoteFilters = field(init=False)

    def __post_init__(self) -> None:
        self.filters = filters_for(self, self.clock)

    @property
    def peer_guards(self) -> Mapping[str, ObservedGuard]:
        return self.others.guards(self.key_id)

    @property
    def roster(self) -> Roster | None:
        return self.membership.roster

    @property
    def reset(self) -> WatermarkReset | None:
        return self.membership.reset

    @property
    def last_issued(self) -> bytes | None:
        return None if self.signatures.last is None else self.signatures.last.sign_bytes

    @property
    def node_names(self) -> Sequence[str]:
        return self.rpc.names

    @property
    def identifying(self) -> Sequence[str]:
        return self.rpc.identifying

    def ask_nodes(self, height: int, /) -> None:
        self.rpc.ask(height)

    def decided(self, ruling: Ruling, /) -> None:
        rule = ruling.rule
        fields = {"chain": self.key_id, "height": ruling.hrs.height, "rule": rule.name, "why": rule.reason}
        if rule.action is Action.VERIFY:
            self.log.info("the guard is verified", **fields)
        else:
            self.log.info("the unverified guard skips a height", **fields)

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        self.on_disabled(self.key_id, reason, disk_failed)


def filters_for(host: ReplicaHost, clock: Callable[[], float]) -> VoteFilters:
    """Create a guard's filters. They must not get `host` itself, from which the guard takes its evidence."""

    def view() -> ReplicaView:
        peers = tuple(host.peer_guards.values())
        endpoints = tuple(host.node_names)
        identifying = frozenset(host.identifying)
        return ReplicaView(host.roster, peers, endpoints, identifying, host.reset, host.signs_without_proof)

    return VoteFilters(FilterHost(clock, view, host.ask_nodes, host.status_changed, host.decided))


class OpenedGuard(NamedTuple):
    """An opened (or refused) guard, with its marker and the last signature stored in the home directory."""

    guard: VotingGuard
    marker: ExpectedGuard | None
    last_issued: SignState | None
    reason: ProofReason = ProofReason.MEMBERSHIP
    """Why the guard may have lost votes, if it has to be verified."""


def open_for_replica(
    loaded: LoadedKey, host: ReplicaHost, ports: Ports, index: GuardIndex, *, never_signed: bool
) -> OpenedGuard:
    """Open a key's guard. If this raises, the guard is closed so that a later attempt can take its lock."""
    files = loaded.files
    disk = ports.disk
    environment = ports.environment
    key_id = files.key_id
    log = environment.log
    # Called only for its errors, which the operator should see before any node connects.
    noise_identity(loaded.config, files.home, loaded.key)
    last_issued = load_last_issued(files)
    if loaded.config.is_rotated:
        set_unused_guards_aside(files, disk)
    try:
        guard = open_guard(
            files,
            disk,
            host,
            lambda note: log.warning(note, chain=key_id),
            clocks=GuardClocks(environment.wall, environment.clock),
            random=ports.random.randbytes,
            index=index,
        )
    except GuardRefusedError as error:
        marker = readable_expected_guard(files.marker_file)
        if files.is_standalone or marker is None or not marker.is_of(files):
            raise
        # The peers may be able to sign without this guard, so keep running and forward requests to them.
        log.critical(
            "this replica's guard cannot be used: the other replicas sign without it", chain=key_id, why=str(error)
        )
        return OpenedGuard(refused_guard(files, disk, host, error), marker, last_issued)
    try:
        liveness_mark = guard.load_liveness(ports.liveness)
        if guard.phase in {GuardPhase.ARMED, GuardPhase.DISABLED}:
            if never_signed:
                log.warning(
                    "--never-signed has no effect, because this guard is activated. Remove it from the start command: "
                    "in an empty home it would let the key sign old heights again",
                    chain=key_id,
                )
            _log_guard(guard, host.filters, files, log)
            _log_members(guard, files, log)
            if last_issued is not None and guard.record is not None and last_issued.hrs < guard.record.hrs:
                # The guard has accepted a later vote, so the process was killed before it saved its last signature.
                # The saved one is useless, because requests below the watermark are no longer served.
                last_issued = None
        # A guard that was stopped during a membership change also needs its marker to finish the change.
        return OpenedGuard(
            guard, readable_expected_guard(files.marker_file), last_issued, _proof_reason(guard, liveness_mark)
        )
    except BaseException:
        guard.close()
        raise


def _proof_reason(guard: Guard, mark: Mark | None) -> ProofReason:
    """Return why the guard would need proof, judging by the liveness `mark` that the last process left."""
    if guard.phase is GuardPhase.UNBOUND:
        return ProofReason.MEMBERSHIP
    if mark is None:
        return ProofReason.NO_MARKER
    is_unchanged = guard.record is not None and mark.matches(guard.record)
    return ProofReason.EXPIRED_MARKER if is_unchanged else ProofReason.CHANGED_FILE


def log_disabled_guard(guard: Guard, files: GuardFiles, reason: str, log: Log) -> None:
    watermark = _describe_watermark(guard)
    hint = str(recovery_hint(files))
    fields = {"chain": files.key_id, "reason": reason, "last_readable": watermark, "what_to_do": hint}
    standalone = "GUARD DISABLED: this standalone replica cannot sign"
    clustered = "GUARD DISABLED: this replica no longer accepts votes; the other replicas sign without it"
    log.critical(standalone if files.is_standalone else clustered, **fields)


def _describe_watermark(guard: Guard) -> str:
    return str(NEVER if guard.record is None else guard.record.hrs)


def _log_guard(guard: Guard, filters: VoteFilters, files: GuardFiles, log: Log) -> None:
    status = guard_status(guard, filters)
    watermark = _describe_watermark(guard)
    if status.fuse is not None:
        log_disabled_guard(guard, files, status.fuse.reason, log)
        return
    trust = status.verification.trust if status.verification else ""
    fields = {"watermark": watermark, "trust": trust, "generation": status.generation, "nonce": status.file_id[:8]}
    log.info("the guard is ready", chain=files.key_id, **fields)


def _log_members(guard: Guard, files: GuardFiles, log: Log) -> None:
    """Warn if the peer list includes a non-member, which means a membership change is under way or due.

    Members missing from the peer list do not trigger the warning, since they were added from another replica.
    """
    members = tuple(member.id for member in guard.members)
    non_members = set(files.members) - set(members)
    if members and non_members:
        log.warning(
            "the peer list does not match the membership",
            chain=files.key_id,
            signing=", ".join(members),
            peer_list=", ".join(files.members),
        )
