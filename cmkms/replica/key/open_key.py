"""A replica's components for one key of a chain: guards, signer, membership and RPC observers.

The signer queries the guards of only one roster at a time: either the active local guard's roster, or one whose proof
is stored in the home directory.

Apart from votes, activation and membership changes, the guard changes only through `OpenKey`: in `step`, or in a method
that handles one event. The components report their findings to it. Properties never write or change any state. The
status queries are in `queries.py`.
"""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.cluster.peers.messages import ActivationProgress
from cmkms.common.reports import ListedNode
from cmkms.config.model import OnOutage
from cmkms.core.errors import BrokenInvariantError, DiskError, OperatorError
from cmkms.core.guard.activation_marker import ExpectedGuard
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.decide import Refused, RefusedBecause
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.observation import ChainObservation, Observation, VoteObservation
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import IN_SHARES, Roster
from cmkms.core.guard.roster_id import NO_ROSTER, majority
from cmkms.core.guard.service import GuardService
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.core.guard.trust_transitions import Interrupted, Observed
from cmkms.core.membership.files import roster_of
from cmkms.core.membership.signed_statements import Sign
from cmkms.core.votes.hrs import HRS, NEVER, end_of
from cmkms.core.votes.names import ChainId, KeyId, signs_for
from cmkms.keys.consensus import KeyInShares, key_problem
from cmkms.keys.guard_files import GuardFiles, read_home_state, roster_to_join
from cmkms.keys.state_file import SignState, initial_watermark
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems import Problem
from cmkms.problems.guards import LocalGuardIsNew
from cmkms.problems.membership import Inactive
from cmkms.replica.filters.ruling import Action
from cmkms.replica.home.guard_index import GuardIndex
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.key.availability import Availability
from cmkms.replica.key.catch_up import CatchUp
from cmkms.replica.key.chain_outlook import RpcChainOutlook
from cmkms.replica.key.chain_progress import ChainProgress
from cmkms.replica.key.conflicting_cluster import ConflictingCluster
from cmkms.replica.key.custody import KeyCustody
from cmkms.replica.key.guard_transport import GuardTransport
from cmkms.replica.key.nodes import KeyNodes
from cmkms.replica.key.on_chain_signatures import OnChainSignatures
from cmkms.replica.key.opening import OpenedGuard, ReplicaHost, open_for_replica
from cmkms.replica.key.predictions import would_reject
from cmkms.replica.key.proof_forecast import ProofForecast
from cmkms.replica.key.saved_signature import SavedSignature
from cmkms.replica.key.skipped_heights import SkippedHeights
from cmkms.replica.membership.activation import Activation
from cmkms.replica.membership.ballot_limit import BallotLimit
from cmkms.replica.membership.change import RosterChange
from cmkms.replica.membership.guard_set import GuardSet, Membership
from cmkms.replica.membership.history import last_reset
from cmkms.replica.ports import Ports, ReplicaInfo, RpcListener, RpcNodes, Send
from cmkms.signing.last_signature import Signatures
from cmkms.signing.node_arbiter import ABOVE_CEILING, NodeArbiter
from cmkms.signing.quorum import MajorityQuorum
from cmkms.signing.route_types import Routing
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.signer import REFUSE_AFTER_SECONDS, Signer
from cmkms.signing.signing_key import UnsharedKey

_RPC_RANGE: Final = 1 << 40
"""Request IDs reserved per roster. No quorum can exhaust them, so responses for two rosters never collide."""

_CONFIRMING: Final = Refused(
    RefusedBecause.NOT_READY, "another signer may be using this key; waiting for the next blocks to confirm"
)
_ABOVE_CEILING: Final = Refused(RefusedBecause.CEILING, ABOVE_CEILING.description)
_REFUSE_AFTER: Final = {OnOutage.HOLD: None, OnOutage.REFUSE: REFUSE_AFTER_SECONDS}
_CHANGING: Final = "a membership change is in progress"


class KeyContext(Struct, frozen=True, kw_only=True):
    """State and collaborators shared by all of a replica's keys."""

    info: ReplicaInfo
    """The replica's identity and peer list."""
    ports: Ports
    """The replica's I/O."""
    send: Send
    """Sends a message to a peer."""
    sign: Sign
    """Signs a statement with the identity key."""
    others: OtherReplicas
    """The connected peers."""
    first_rpc: int
    """The first request ID, chosen at random for each process."""
    announce: Callable[[], None]
    """Broadcasts the status of all local guards."""
    announce_lost_node: Callable[[], None]
    """Broadcasts the state of the nodes."""
    announce_node_list: Callable[[], None]
    """Broadcasts their addresses and IDs."""
    on_roster: Callable[[ChainId], None]
    """Called with a key's chain when the key gets a new roster."""
    on_disabled: Callable[[KeyId, str, bool], None]
    """Called when a guard is disabled, with the key ID, the reason and whether the disk failed."""
    keys_of: Callable[[ChainId], Iterable[OpenKey]]
    """Returns the open keys of a chain."""
    ballots: BallotLimit
    """Limits the number of keys whose membership changes at once."""
    guard_index: GuardIndex = field(default_factory=GuardIndex)
    """Used to find a chain's existing guards when a new one is created."""


def open_key(loaded: LoadedKey, context: KeyContext, sharing: Sharing | None, *, never_signed: bool) -> OpenKey:
    """Open a key's guard and start signing with the key. Nothing is left open if this raises.

    Args:
        loaded: The key.
        context: The state shared by the replica's keys.
        sharing: The key share manager, if the key is split into shares.
        never_signed: Whether the operator has declared that the key has never signed.
    """
    ports = context.ports
    rpc = context.ports.rpc(loaded)
    host = ReplicaHost(
        key_id=loaded.config.id,
        others=context.others,
        membership=Membership(),
        signatures=Signatures(),
        rpc=rpc,
        status_changed=context.announce,
        synced=partial(ports.synced, loaded.config.chain_id),
        on_disabled=context.on_disabled,
        log=ports.environment.log,
        clock=ports.environment.clock,
        signs_without_proof=loaded.config.sign_without_proof,
    )
    opened = open_for_replica(loaded, host, ports, context.guard_index, never_signed=never_signed)
    try:
        key = OpenKey(loaded, context, host, opened, rpc, sharing, never_signed=never_signed)
        listener = RpcListener(
            report=key.observe_report,
            observe=key.observe,
            is_active=lambda: key.is_active,
            included=key.on_chain.share_included,
        )
        rpc.start(listener)
    except BaseException:
        rpc.close()
        opened.guard.close()
        raise
    return key


class OpenKey:
    """The runtime state of one key of a chain, from `open_key` until `close`."""

    def __init__(
        self,
        loaded: LoadedKey,
        context: KeyContext,
        host: ReplicaHost,
        opened: OpenedGuard,
        rpc: RpcNodes,
        sharing: Sharing | None,
        *,
        never_signed: bool,
    ) -> None:
        ports = context.ports
        send = context.send
        others = context.others
        environment = ports.environment
        log = ports.environment.log
        self._context = context
        self._host = host
        self.loaded = loaded
        self.config = loaded.config
        self.key_id: Final = loaded.config.id
        self.chain_id: Final = loaded.config.chain_id
        self.consensus_key = loaded.key
        self.sharing: Final = sharing
        self.rpc: Final = rpc
        self.never_signed: Final = never_signed
        self.opened_at: Final = environment.clock()
        self.guard: Final = opened.guard
        self.filters: Final = host.filters
        self.guards: Final = GuardSet(loaded.files, opened.guard, others, host.membership)
        self.signatures: Final = host.signatures
        if opened.last_issued is not None:
            self.signatures.keep(opened.last_issued)
        self._applied_roster_count = 0
        self._is_step_due = True
        """Whether an event needs a step at the next heartbeat."""
        self._state_at_last_step: tuple[GuardRecord | None, SignState | None] = None, None
        self._sees_state_file = False  # As of the last heartbeat.

        guards = self.guards
        signatures = self.signatures
        self.saved_signature: Final = SavedSignature(guards, signatures, ports.disk, environment)
        self.custody: Final = KeyCustody(guards, log)
        self._catch_up = CatchUp(guards, self.custody, ports.disk, signatures, log)
        self.on_chain: Final = OnChainSignatures(
            guards, signatures, rpc.ask, environment, send, in_shares=sharing is not None
        )
        self.outlook: Final = RpcChainOutlook(rpc, environment, partial(ports.recent.block_seconds, self.chain_id))
        self._progress = ChainProgress(environment, self.outlook.block_seconds)
        self.proof_forecast: Final = ProofForecast(
            guards, self.filters, rpc, environment, self._progress, opened.reason
        )
        self.skipped_heights: Final = SkippedHeights(guards, self.filters, self.proof_forecast, send, log)
        self.highest_request = 0  # The highest height that nodes have requested from any replica before activation.
        self.roster_change: Final = RosterChange(
            guards,
            signatures=signatures,
            sharing=sharing,
            disk=ports.disk,
            info=context.info,
            environment=environment,
            send=send,
            sign=context.sign,
            on_closed=lambda: self.signer.pause(_CHANGING),
            on_roster=self._switch_roster,
            ballots=context.ballots,
        )
        self.conflicting_cluster: Final = ConflictingCluster(guards, self.roster_change)
        self.service: Final = GuardService(self.key_id, self.guard, lambda: others.leadership.term, self._objection)
        self.transport: Final = GuardTransport(loaded, guards, self.service, sharing, environment, send)
        self.availability: Final = Availability(
            guards, self.consensus_key, sharing, self.transport.unresponsive_guards, log
        )
        self.nodes: Final = KeyNodes(self.chain_id, ports.nodes, others, ports.recent.directory)
        self._arbiter = NodeArbiter(
            self.nodes.ids, self.nodes.seconds_served, self.outlook, signatures, environment.clock
        )
        self.signer: Final[Signer] = Signer(
            self.key_id,
            self.transport.key,
            signatures,
            environment.timer,
            Routing(others, send, self.files.verify, self._others_would_reject),
            arbiter=self._arbiter,
            clock=environment.clock,
            on_forwarded=partial(ports.metrics.forwarded, self.chain_id),
            custody_problem=lambda: self.custody.cluster_problem,
            refuse_after=_REFUSE_AFTER[loaded.config.on_outage],
            first_rpc=context.first_rpc,
            is_rotated=loaded.config.is_rotated,
        )
        self._pause(guards.refusal or Inactive())
        self.activation: Final = Activation(
            guards,
            log,
            self._pause,
            self._on_activated,
            never_signed=never_signed,
            is_rotated=loaded.config.is_rotated,
            in_shares=sharing is not None,
        )
        self._restore_roster(opened.marker)
        self.update_report()

    def close(self) -> None:
        """Stop signing, save the last signature and close the guard."""
        self.signer.close()
        self.rpc.close()
        self.saved_signature.save()
        self.guard.close()

    # ----------------------------------------------------------------------------------------------------------- reload

    def can_adopt(self, loaded: LoadedKey) -> bool:
        """Return True if `loaded` is this active key, stored in the same form, so that its guard can stay open."""
        is_same_form = isinstance(loaded.key, KeyInShares) == (self.sharing is not None)
        is_same_key = (loaded.key.pub_key, loaded.config.is_rotated) == (self.pub_key, self.config.is_rotated)
        return self.is_active and is_same_key and is_same_form

    def adopt(self, loaded: LoadedKey) -> None:
        """Switch to new settings. Reopening the guard would be an interruption, which can cost a block."""
        self.loaded = loaded
        self.config = loaded.config
        self._is_step_due = True
        self.guards.files = replace(
            self.files, state_file=loaded.files.state_file, needs_state=loaded.files.needs_state
        )
        self.signer.refuse_after = _REFUSE_AFTER[loaded.config.on_outage]
        self._host.signs_without_proof = loaded.config.sign_without_proof
        self.transport.raw_bytes.ids = loaded.config.raw_bytes
        removed_endpoints = self.rpc.use(loaded.config.rpc)
        for name in removed_endpoints:
            self._forget_endpoint(name)
        signing_key = self.transport.key
        if isinstance(signing_key, UnsharedKey) and loaded.key is not self.consensus_key:
            self.consensus_key = loaded.key
            self.availability.key = loaded.key
            signing_key.use(loaded.key)
            self.signer.restart_pending()  # The previous key store may never respond.

    def _forget_endpoint(self, name: str) -> None:
        """Discard what an endpoint has shown. It may have been removed for being on another chain, or for lying."""
        self.on_chain.forget(name)
        self._progress.forget(name)
        self.outlook.forget(name)
        # The verifier keeps each endpoint's latest observations, so overwrite them with empty ones.
        verifier = self.guard.verifier
        now = self._context.ports.environment.clock()
        for empty_observation in (ChainObservation(self.chain_id, 0), VoteObservation()):
            verifier.apply(Observed(name, empty_observation, now))
        # A verified guard depends on no evidence, and interrupting it could cost a block.
        if verifier.trust.has_doubt or not self.filters.is_verified:
            verifier.apply(Interrupted())

    # ------------------------------------------------------------------------------------------------------------ state

    @property
    def pub_key(self) -> bytes:
        return self.consensus_key.pub_key

    @property
    def address(self) -> str:
        return self.consensus_key.address

    @property
    def files(self) -> GuardFiles:
        return self.guards.files

    @property
    def roster(self) -> Roster | None:
        """The current roster, or None while the key is inactive."""
        return self.guards.membership.roster

    @property
    def is_active(self) -> bool:
        return self.guards.membership.roster is not None

    @property
    def lacks_block_source(self) -> bool:
        """Whether only an operator could supply proof, because neither `rpc` nor a relay shows the chain's blocks."""
        has_source = bool(self.config.rpc) or self.outlook.has_relay_blocks
        return not has_source and not self.config.sign_without_proof

    @property
    def lacks_needed_sentry(self) -> bool:
        """Whether a guard that may have lost votes would halt the chain, because no sentry can waive its proof."""
        has_only_own_nodes = not self.config.rpc or self.rpc.are_all_own
        return has_only_own_nodes and self.outlook.is_needed_among_others and not self.config.sign_without_proof

    @property
    def seconds_open(self) -> float:
        return self._context.ports.environment.clock() - self.opened_at

    @property
    def requested_hrs(self) -> HRS:
        """The highest HRS that local nodes have requested, or `NEVER` if no request is pending."""
        return self.signer.highest_requested if self.signer.node_request_count else NEVER

    @property
    def is_able(self) -> bool:
        """Whether this replica has a working key or key share and can reach a quorum of guards."""
        return self._has_working_key and self.availability.has_quorum and self.custody.own.is_ours

    @property
    def is_held(self) -> bool:
        """Whether this replica leads with a working key, and lacks a quorum only because guards are holding a vote."""
        quorum = self.transport.quorum
        if quorum is None or quorum.term is None:
            return False
        return self._has_working_key and quorum.is_held

    @property
    def _has_working_key(self) -> bool:
        return not key_problem(self.consensus_key) and (self.sharing is None or self.sharing.current is not None)

    @property
    def has_usable_guard(self) -> bool:
        """Whether the local guard is usable, which makes this replica eligible to lead."""
        return self.guard.phase is not GuardPhase.REFUSED and self.guard.phase is not GuardPhase.DISABLED

    # ------------------------------------------------------------------------------------------------------- activation

    @property
    def activation_progress(self) -> ActivationProgress | None:
        """The guards being activated and the HRS that a node is requesting, or None once the key is active."""
        if self.is_active:
            return None
        return ActivationProgress(self.key_id, self.activation.members, self.requested_hrs)

    def handle_activation_progress(self, reported: ActivationProgress) -> None:
        """Handle a peer's report of its activation progress."""
        self.activation.narrow_members(reported.members)
        self.highest_request = max(self.highest_request, reported.asked.height)

    def continue_activation(self, predecessor: Guard | None) -> bool:
        """Advance the activation as far as the peers' reports allow. Return True if the local status changed."""
        return not self.is_active and self.activation.step(predecessor)

    def _on_activated(self) -> None:
        """Start querying the members' guards, now that the local guard is active."""
        guard = self.guard
        if self.is_active or guard.record is None:
            raise BrokenInvariantError(f"the guards of {self.key_id} were activated twice, or without the local guard")
        roster_id = guard.record.roster_id
        expected = ExpectedGuard(roster_id, NO_ROSTER.hash, guard.members)  # A first roster has no predecessor.
        self._apply_roster(roster_of(self.files, expected, proven=()))
        # The guard may have been activated above a new state file that the peers do not have, so tell them.
        self._catch_up.raise_guard()
        self._is_step_due = True  # The next step starts to watch for a new block, without which no vote is signed.

    def _restore_roster(self, marker: ExpectedGuard | None) -> None:
        """Determine from the files in the home directory which guards to query.

        The first matching case applies:

        1. The home records a membership. We query those members even if the local guard is unusable or has been
           replaced, so that requests arriving here are still served.
        2. The guard is new and replaces one that may have signed. It must not take part in an activation, because it
           would start below those signatures, so it waits for a roster that includes it.
        3. The guard has not been activated yet, and is activated together with the others.
        """
        guard = self.guard
        record = guard.record
        proofs = self.roster_change.proofs
        newest_proven = proofs[-1].roster if proofs else None
        if marker is None:
            marker = self._marker_from_guard()
        if marker is not None:
            # The marker holds the local guard's last roster. The cluster may have moved on to one that excludes it.
            roster = roster_of(self.files, marker, proofs)
            if newest_proven is not None and newest_proven.number >= roster.number:
                roster = newest_proven
            self._apply_roster(roster)
            if record is not None and record.armed:
                self._announce_state_file()
            if guard.closed is not None:
                self.signer.pause(_CHANGING)
        elif guard.joins:
            to_join = newest_proven or roster_to_join(self.files)
            if to_join is not None:
                self._apply_roster(to_join)
            self.activation.report_waiting(LocalGuardIsNew(self.files.member_id), is_routine=False)
        else:
            # Do this before sending any report, because the next guard to be activated depends on it.
            self.activation.refresh_announcement(guard)

    def _announce_state_file(self) -> None:
        """Announce the signature in the home's state file, so that peers that are still activating start above it."""
        with suppress(OperatorError):
            state = read_home_state(self.files)
            self.guards.announcement.later_signature = UNKNOWN if state is None else initial_watermark(state)

    def _marker_from_guard(self) -> ExpectedGuard | None:
        """Return a stand-in for a missing marker, if the guard is active and knows its members."""
        record = self.guard.record
        if record is None or not record.armed:
            return None
        return ExpectedGuard(record.roster_id, NO_ROSTER.hash, self.guard.members) if self.guard.members else None

    # --------------------------------------------------------------------------------------------------------- stepping

    def start(self) -> None:
        """Let a guard that was restored from a backup catch up, so that the peers never see it lagging."""
        self._advance_guard(self.guards.peers)
        self.update_report()

    def tick(self, *, is_turn: bool) -> bool:
        """Handle a heartbeat, and return True if the key was stepped.

        A key with pending work is stepped at once. An idle key is stepped only when `is_turn` is set, which is still
        necessary because some conditions, such as a silent peer, arise from time alone.
        """
        self.guard.verifier.check_clocks()
        saw_state_file = self._sees_state_file
        # This is only a cheap hint. Every step reads the file, and reports it if it is unreadable.
        self._sees_state_file = os.access(self.files.state_file, os.F_OK)
        needs_step = is_turn or self._has_work(saw_state_file=saw_state_file)
        if needs_step:
            self.step()
        return needs_step

    def _has_work(self, *, saw_state_file: bool) -> bool:
        """Return True if the key must be stepped now, instead of waiting for its turn."""
        if self._is_step_due:
            return True
        if (self.guard.record, self.signatures.last) != self._state_at_last_step:
            return True
        if self._sees_state_file != saw_state_file:
            return True
        # An active key applies its state file at once. An inactive key's file may be there for days, and is no work.
        if self._sees_state_file and self.is_active:
            return True
        is_holding_vote = self.filters.height_of(Action.WAIT) is not None
        if is_holding_vote or self.guard.closed is not None:
            return True
        if self.sharing is not None and self.roster_change.waiting_for:  # No event announces the end of a resharing.
            return True
        # An activation must know the highest height that a node has requested.
        return not self.is_active and self.requested_hrs.height > self.highest_request

    def step(self) -> None:
        """Advance everything that depends on time or on the peers' reports, and then update our own report."""
        self._is_step_due = False
        if not self.is_active:
            self.highest_request = max(self.highest_request, self.requested_hrs.height)
        peers = self.guards.peers
        self._advance_guard(peers)
        self.roster_change.step()
        if (record := self.guard.record) is not None:
            self.filters.end_wait_for_sentry(record)
        self.update_report()
        self.skipped_heights.recheck(self.reported_status, peers)
        self.proof_forecast.step()
        if self.nodes.has_several or self.rpc.are_all_own:
            self.outlook.refresh()
        self._state_at_last_step = self.guard.record, self.signatures.last

    def update_report(self) -> None:
        """Snapshot the guard's status and this replica's ability to sign, for the next report to the peers."""
        self.reported_status = self.guards.report
        self.was_able = self.is_able
        self.was_held = not self.was_able and self.is_held
        self.proof_forecast.update()

    def _advance_guard(self, peers: Mapping[str, ObservedGuard]) -> None:
        """Update the guard's watermark, then its custody, then its verification. Each depends on those before it."""
        guard = self.guard
        roster = self.guards.membership.roster
        if roster is None or guard.refused or self.guards.is_closed:
            return
        is_served = self.nodes.is_served
        self._catch_up.raise_guard()
        unknown_vote, is_taken = self.on_chain.recheck()
        is_split_brain = self.conflicting_cluster.recheck(peers)
        with suppress(DiskError, OperatorError):  # A failed write disables the guard, which reports the error.
            if unknown_vote is not None and self._is_guard_below(unknown_vote):
                guard.mark_unproven()
                # Block the whole height, so that the guard cannot pass for one that remembers this vote.
                guard.raise_to(end_of(unknown_vote.height), None)
                self.proof_forecast.saw_unknown_vote()
            if (is_taken or is_split_brain) and self.custody.own.is_ours:
                self.custody.transfer(Holder.TAKEN)
            self.custody.follow(roster, peers, is_served=is_served)
            if self.custody.share_import(roster):
                self._context.announce()
        if guard.record is not None and guard.record.armed:
            self.filters.note_serving(is_served=is_served)
        guard.tick()
        if is_served and self.filters.awaits_block:
            self.rpc.watch()

    def _is_guard_below(self, hrs: HRS) -> bool:
        record = self.guard.record
        return record is not None and record.armed and hrs > record.hrs

    # ---------------------------------------------------------------------------------------------- nodes and operators

    def list_nodes(self, nodes: Sequence[ListedNode]) -> None:
        """Record which nodes this replica dials for the chain, and tell the peers if that has changed."""
        if self._context.ports.recent.directory.set_own(self.chain_id, nodes):
            self._context.announce_node_list()

    def node_disconnected(self) -> None:
        """Handle the loss of the last node that this replica was serving, which may now use another signer.

        This cannot wait for the next step, because the node may be back by then. Nor does it consult the peers: behind
        a relay, they have lost the node too, but have yet to report it.
        """
        self.filters.node_lost()
        self.custody.node_disconnected()
        self._context.announce_lost_node()

    def observe(self, node: str, observation: Observation, queried_at: float) -> None:
        """Handle an endpoint's response about this key, and pass its latest block on to the chain's other keys."""
        self.guard.verifier.observe(node, observation, queried_at)
        if isinstance(observation, ChainObservation):
            self._note_tip(node, observation)
            for key in self._context.keys_of(self.chain_id):
                if key is not self:
                    key.guard.verifier.observe_tip(node, observation, queried_at)

    def observe_relay(self, node: str, observation: ChainObservation) -> None:
        """Handle a relay's report about its node, which it sends as soon as it has it."""
        self.filters.node_found()  # A relay talks to the replicas only while it has a node.
        self.guard.verifier.observe(node, observation, self._context.ports.environment.clock())
        self.outlook.observe_relay(node, observation, self.guards.report.hrs.height)
        self._note_tip(node, observation)

    def _note_tip(self, node: str, observation: ChainObservation) -> None:
        if signs_for(self.key_id, observation.chain_id):
            self._progress.observe(node, observation)

    def observe_report(self, node: str, reported: OnChain, precommits: Iterable[tuple[bytes, bytes]]) -> None:
        """Handle the result of polling a node (see `OnChainSignatures.observe_node`)."""
        self.on_chain.observe_node(node, reported, precommits)
        self.outlook.observe_endpoint(node, reported, self.guards.report.hrs.height)
        self._progress.observe_poll(node, reported)
        if self.on_chain.is_confirming:
            self._is_step_due = True

    def observe_precommit(self, sign_bytes: bytes, signature: bytes) -> None:
        """Handle an on-chain precommit that a peer reports."""
        self.on_chain.observe(sign_bytes, signature)
        if self.on_chain.is_confirming:
            self._is_step_due = True

    def observe_included(self, height: int, sign_bytes: bytes) -> None:
        """Handle a peer's report that the commit at `height` includes our precommit, which saves us from reading it.

        The report counts only if the cluster did issue that precommit.
        """
        if self.signatures.has_first_round_precommit(height, sign_bytes):
            self.rpc.skip(height)
            self.on_chain.height_read_by_peer = height

    def export_key(self) -> None:
        """Stop signing, so that another signer can take over. No replica may be serving a node.

        Raises:
            OperatorError: If this replica has no guard or the write fails.
        """
        self.custody.transfer(Holder.EXPORTED)

    def reclaim_key(self) -> None:
        """Resume signing, even if so far only other members have stopped. Does nothing if none has.

        Raises:
            OperatorError: If this replica has no guard or the write fails.
        """
        if self.custody.stopped_count:
            self.custody.transfer(Holder.OURS)

    # ---------------------------------------------------------------------------------------------------------- signing

    def _others_would_reject(self, hrs: HRS, sign_bytes: bytes, leader: str) -> bool:
        """Return True if a leader's rejection of this vote is corroborated by another source.

        Any of the following is sufficient: a later signature, the local guard, a majority of guards (counting the
        leader's), or enough guards skipping this height that the rest cannot form a quorum.
        """
        if self.roster is None:
            return True  # An inactive key has no guards to consult.
        if self.signatures.has_signed_above(hrs):
            return True
        if self._local_guard_would_reject(hrs, sign_bytes):
            return True
        peer_reports = {member: guard.report for member, guard in self.guards.peers.items()}
        rejecting = {member: report for member, report in peer_reports.items() if would_reject(report, hrs, sign_bytes)}
        if len({*rejecting, leader}) >= majority(len(self.roster.members)):
            return True
        accepting_count = 1 + len(peer_reports) - len(rejecting)  # The 1 is the local guard.
        is_skipped = any(hrs.height <= report.skipped for report in rejecting.values())
        return is_skipped and accepting_count < self.roster.needed

    def _local_guard_would_reject(self, hrs: HRS, sign_bytes: bytes) -> bool:
        if not self.has_usable_guard or self.guard.record is None:
            return False
        return hrs.height == self.filters.height_of(Action.SKIP) or would_reject(self.guards.report, hrs, sign_bytes)

    def _with_threshold(self, roster: Roster) -> Roster:
        """Return the roster with its quorum size set to the key share threshold, if it does not record one yet."""
        # A first roster, which is recognizable by having no starting watermark (`begins`), is rebuilt from its members
        # alone, and its hash does not cover the threshold.
        lacks_threshold = roster.begins is None and not roster.epoch
        if self.sharing is None or not lacks_threshold:
            return roster
        needed = self.sharing.initial_threshold(tuple(member.id for member in roster.members))
        return replace(roster, needed=needed, epoch=IN_SHARES)

    def _apply_roster(self, roster: Roster) -> None:
        """Replace the quorum with one that queries this roster's guards, and resend the pending requests."""
        context = self._context
        transport = self.transport
        roster = self._with_threshold(roster)
        self.guards.membership.roster = roster
        self.guards.membership.reset = last_reset(self.roster_change.proofs, self.guard.record)
        if self.sharing is not None:
            self.sharing.serve(roster)
        if transport.quorum is not None:
            transport.quorum.step_down()

        self._applied_roster_count += 1
        quorum = MajorityQuorum(
            context.info.me,
            roster,
            transport.ask,
            context.ports.environment.timer,
            first_rpc=context.first_rpc + self._applied_roster_count * _RPC_RANGE,
            clock=context.ports.environment.clock,
            on_granted=partial(context.ports.metrics.quorum, self.chain_id),
            on_blocked=self.signer.prefer_conflicting,
        )
        transport.quorum = quorum
        self.signer.majority = quorum

        # Bring the new quorum up to date with the connections and the leadership.
        self.signatures.follow(roster.number)
        for other in context.others:
            quorum.peer_up(other.member)
        if (term := context.others.leadership.led_term) is not None:
            self._arbiter.lead(term)
            quorum.lead(term)
        self.signer.restart_pending()

    def lead(self, term: int | None) -> None:
        """Query the guards as the leader of `term`, or step down if `term` is None."""
        quorum = self.transport.quorum
        if quorum is None:  # The key is not active yet.
            self.signer.route_changed()
        elif term is None:
            self.signer.route_changed()
            quorum.step_down()
        else:
            is_new_term = quorum.term != term
            if is_new_term:
                self._arbiter.lead(term)
                quorum.lead(term)
            self.signer.route_changed()

    def _pause(self, reason: Problem) -> None:
        self.signer.pause(str(reason))

    def _switch_roster(self, roster: Roster) -> None:
        """Switch to a new roster after a membership change."""
        self.activation.cancel()
        self._apply_roster(roster)
        self._context.on_roster(self.chain_id)

    def _objection(self, height: int) -> Refused | None:
        """Return a refusal if `height` is far above the chain or another signer may be using the key, or else None."""
        if height not in self.outlook.below_ceiling and self.outlook.is_above_ceiling(height):
            return _ABOVE_CEILING  # An honest leader would have refused it.
        if conflict := self.conflicting_cluster.blocking_conflict:
            return Refused(RefusedBecause.NOT_READY, str(conflict))
        return _CONFIRMING if self.on_chain.is_confirming else None

    # ------------------------------------------------------------------------------------------------------------ peers

    def peer_nodes_changed(self, *, is_serving: bool) -> None:
        """Handle a peer that has started or stopped serving one of this chain's nodes."""
        self._is_step_due = True
        if not self.nodes.is_served and not is_serving:
            self.filters.node_lost()

    def report_changed(self, member: str) -> None:
        """Handle a change in a peer's guard status, retrying the guard at once if it was failing."""
        self._is_step_due = True
        self.custody.note_reports()
        if self.custody.is_reclaimed_by(member) or self.custody.has_unshared_import:
            self._advance_guard(self.guards.peers)  # The operator may start the node as soon as a reclaim returns.
        if self.transport.quorum is not None and member in self.transport.quorum.problems:
            self.transport.quorum.peer_up(member)

    def peer_up(self, member: str, *, has_missed_news: bool = False) -> None:
        self._is_step_due = True
        self.custody.note_reports()
        self.transport.peer_up(member)
        self.roster_change.peer_up(member, has_missed_news=has_missed_news)

    def peer_down(self, member: str) -> None:
        self._is_step_due = True
        self.transport.peer_down(member)
        self.signer.peer_down(member)
        self.roster_change.peer_down(member)
