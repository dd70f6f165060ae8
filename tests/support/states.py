"""A status for every state that an operator can meet, evaluated by the replica's own rules from the real messages."""

from functools import cache
from pathlib import PurePath

from msgspec.structs import replace

from cmkms.common.reports import KeyState, NodeSeen, Stage, Stall
from cmkms.core.votes.hrs import HRS, NEVER, Step, end_of
from cmkms.diagnosis.periods import dated
from cmkms.diagnosis.status.inclusion import unchecked
from cmkms.diagnosis.status.obstacles import ChainView, find_obstacles
from cmkms.diagnosis.status.spare_nodes import with_faults
from cmkms.monitoring.chain_status import (
    ChainStatus,
    ConnectionStatus,
    GuardEvidence,
    Inclusion,
    KeyStatus,
    LastSigned,
    OwnGuardStatus,
    ProofEvidence,
    PubKey,
    RosterStatus,
    RpcStatus,
    ValidatorNode,
    VerificationStatus,
)
from cmkms.monitoring.health import Participant, absences
from cmkms.monitoring.miss_causes import UNPROVEN, MissCause
from cmkms.monitoring.missed_blocks import Missing, MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import LeaseStatus, NodeStatus, PeerStatus
from cmkms.monitoring.times import rfc3339, unix
from cmkms.monitoring.verdict import NO_VERDICT
from cmkms.nodes.connection_errors import from_os_error
from cmkms.nodes.rpc.endpoint import CHECK_ADDRESS
from cmkms.problems import Hinted, Verbatim, guards, host, inclusion, membership, network, restart, signing
from tests.support.reports import conclude, peer_guard, sign_event

NOW = unix("2026-12-21T03:00:00Z")
RELEASE = "0.1.0"
CHAIN = "cosmoshub-4"
HEIGHT = 28_104_512
ADDRESS = "7B3A2F19C4D85E60A1B7F3920C6D4E8851AF07D3"
RELAY, SPARE = (f"tcp://{'5e' * 20}@10.0.0.{number}:9440" for number in (20, 21))
NOISE = f"noise://{'5e' * 20}@10.0.0.20:26659"
SENTRIES = ("http://10.0.0.30:26657", "http://10.0.0.31:26657")
HOME = PurePath("/var/lib/cmkms")
SENTRY_DOWN = Hinted("no response: Connection refused", CHECK_ADDRESS)
STORE_DOWN = "Vault at https://10.0.0.40:8200 is sealed"
SLOW_VOTE = "node link 1.9 s, guards 2.1 ms, disk 0.60 ms"
GUARD_STATES = {guards.PeerGuardDisabled: "fused", guards.GuardLost: "refused", membership.Inactive: "unborn"}
GUARD_STATES |= dict.fromkeys((guards.GuardIsNew, guards.HomeIsNew), "unborn")
_TASKS = {signing.NodeGaveUp.code, signing.ConfirmationNeeded.code, signing.QuorumSeesNoBlock.code}


def ago(seconds):
    return rfc3339(NOW - seconds)


class Cluster:
    """The view from kms-0 of a healthy cluster. Each method applies a fault, and returns the cluster."""

    def __init__(self, size=3):
        self.names = [f"kms-{number}" for number in range(size)]
        self.peers = self.names[1:]
        self.majority = self.names[(size - 1) // 2 :]
        self._parts = {name: Participant(name) for name in self.names}
        self._report = OnChain(HEIGHT - 1, HEIGHT - 2, missed=23, window=10_000, may_miss=9_500, observed_at=ago(2))
        self._view = {}
        self._chain = {}
        self._found = {}
        self._replica = {}
        self._peers = {name: {} for name in self.peers}
        self._nodes = {RELAY: "served"}
        self._warnings = []
        self._local = []
        self._silent = ()
        self._own_guard = {}
        self._node_fields = {}
        self._node_seconds = 95
        self._unverified = False
        self._has_ids = False
        self._stages = {Stage.GUARDS: 0.0021, Stage.NODE_LINK: 0.0008, Stage.DISK: 0.0006}
        self._dial_error = ConnectionRefusedError()
        self.included(HEIGHT - 2)

    def view(self, **changed):
        self._view |= changed
        return self

    def chain(self, **changed):
        self._chain |= changed
        return self

    def found(self, **changed):
        self._found |= changed
        return self

    def replica(self, **changed):
        self._replica |= changed
        return self

    def peer(self, *names, **changed):
        for name in names:
            self._peers[name] |= changed
        return self

    def on_chain(self, **changed):
        self._report = replace(self._report, **changed)
        return self

    def part(self, *names, **changed):
        self._parts |= {name: replace(self._parts[name], **changed) for name in names}
        return self

    def node(self, state, address=RELAY, seconds=95):
        self._node_seconds = seconds
        self._nodes[address] = state
        return self

    def identified(self):
        """Give every node an ID of its own."""
        self._has_ids = True
        return self

    def dial(self, address):
        """Replace the relay with a node that no replica has reached."""
        self._nodes = {address: "away"}
        return self

    def own_guard(self, **changed):
        self._own_guard |= changed
        return self

    def unverified(self):
        """Make every guard need proof, as after a reboot."""
        self._unverified = True
        evidence = (GuardEvidence(name, ago(120), "", needs_proof=True) for name in self.names)
        self.chain(proof=ProofEvidence(tuple(evidence), {}))
        return self.own_guard(verification=VerificationStatus("maybe-restored"))

    def slow(self, stage, seconds):
        """Slow down one stage of the recent votes, and the round trips that it consists of."""
        self._stages[stage] = seconds
        return self.peer(*self.peers, round_trip_seconds=seconds) if stage is Stage.GUARDS else self

    def slow_disk(self):
        return self.slow(Stage.DISK, 3.0).local(host.DiskSlow("kms-0", 3.0))

    def slow_link(self):
        return self.slow(Stage.NODE_LINK, 1.9).warn(inclusion.VotesSlow("1.9 s", SLOW_VOTE))

    def lose_node_host(self):
        self._dial_error = TimeoutError()
        return self.node("away")

    def warn(self, problem):
        self._warnings.append(problem)
        return self

    def local(self, problem):
        self._local.append(problem)
        return self

    def stop(self, *names, seconds=95):
        for name in names:
            why = f"the host is up, but cmkms is not running on it: nothing is listening on 10.0.0.1{name[-1]}:9430"
            self.peer(
                name,
                connected=False,
                last_seen_seconds=seconds,
                address=why.rsplit(maxsplit=1)[-1],
                detail=why,
                guards=(),
            )
        return self.part(*names, guard=guards.Offline(), is_offline=True)

    def idle(self, seconds):
        """Date both the last signature and the outage that followed it."""
        return self.chain(signed_at=ago(seconds), since=ago(seconds))

    def leaderless(self):
        return self.view(why_no_leader=signing.Electing()).replica(leader_id="", lease=None)

    def hold(self, problem, guard=None):
        return self.view(precondition=problem, is_able=False).part(*self.names, guard=guard).stall()

    def inactive(self, reason=None):
        self.hold(reason or membership.NotActivated(CHAIN), membership.Inactive()).view(passed=NEVER)
        return self.node("away").chain(last_signed=None, signed_at="", roster=None, timeline={})

    def asked(self, height):
        self._node_fields["last_height"] = height
        return self

    def refuse(self, reason, height, round_=0):
        event = sign_event(CHAIN, "prevote", height=height, round=round_, who=RELAY, result="refused", reason=reason)
        return self.asked(height).view(refused=event).stall()

    def included(self, height):
        self.on_chain(height=height + 1, signed=height)
        return self.chain(inclusion=Inclusion("included", f"block {height} has this validator's precommit", height))

    def unconfirmed(self, problem, state="unconfirmed", *, is_overdue=False):
        return self.chain(inclusion=Inclusion(state, str(problem), HEIGHT - 2, problem.code, is_overdue))

    def stall(self, problem=None):
        return self.unconfirmed(problem or inclusion.NoRecentVote(HEIGHT - 1), is_overdue=True).chain(signed_at=ago(95))

    def miss(self, cause, detail=""):
        missing = Missing(blocks=15, of_last=None, is_lower_bound=False, cause=cause, detail=detail, since=ago(90))
        self.view(missing=missing).stall()
        self.on_chain(height=HEIGHT + 16, signed=0, missed=38)
        return self.chain(misses=(MissRun(HEIGHT + 1, HEIGHT + 15, cause, detail, ago(90)),))

    def miss_while_signing(self, cause, detail=""):
        self.miss(cause, detail).on_chain(height=HEIGHT - 1).unconfirmed(inclusion.NoRecentVote(HEIGHT - 1))
        return self.chain(misses=(MissRun(HEIGHT - 16, HEIGHT - 2, cause, detail, ago(90)),), signed_at=ago(1.2))

    def jail(self, **changed):
        self.on_chain(**{"is_jailed": True, "is_outside": True, "signed": 0, "height": HEIGHT + 600} | changed)
        return self.chain(inclusion=Inclusion("not-due", "no vote is due outside the active set"), signed_at=ago(3600))

    def lose_sentries(self, count=2):
        self._silent = SENTRIES[:count]
        if count == len(SENTRIES):
            self._report = OnChain(trouble=str(SENTRY_DOWN))
            self.unconfirmed(inclusion.ChainUnseen())
        return self

    def without_rpc(self, age):
        known = replace(unchecked(NOW - age, NOW), is_overdue=age > 60)
        return self.view(newest_signed=None).chain(on_chain=None, rpc=(), inclusion=known, signed_at=ago(age))

    def status(self):
        leader = self.names[len(self.names) > 1]
        lease = LeaseStatus(leader, epoch=7, remaining_seconds=0.4) if self.peers else None
        peers = tuple(map(self._peer, self.peers))
        replica = NodeStatus("kms-0", RELEASE, 1_040_000, leader == "kms-0", leader, lease=lease, peers=peers)
        status = conclude(replace(replica, **self._replica), self._local, [self._findings()])
        [chain] = status.chains
        since = chain.since or ago(86_400 if chain.can_sign else 95)
        return replace(status, chains=(dated(chain, since, steady_since=ago(86_400)),))

    def _guard(self, name):
        state = GUARD_STATES.get(type(self._parts[name].guard), "armed")
        return state, HEIGHT if state in {"armed", "fused"} else 0

    def _peer(self, name):
        state, height = self._guard(name)
        guard = peer_guard(
            CHAIN, state, generation=1, sequence=1, height=height, step=3, may_have_lost_votes=self._unverified
        )
        peer = PeerStatus(
            name, "", connected=True, since="", release=RELEASE, guards=(guard,), round_trip_seconds=0.0012
        )
        return replace(peer, nodes=[*self._nodes.values()].count("served"), **self._peers[name])

    def _findings(self):
        seen = tuple(NodeSeen(CHAIN, address, state, self._node_seconds) for address, state in self._nodes.items())
        view = ChainView(
            tuple(self._parts.values()),
            len(self.majority),
            leader="kms-1" if self.peers else "",
            nodes={name: seen for name, part in self._parts.items() if not part.is_offline},
            passed=HRS(HEIGHT, 0, Step.PREVOTE),
            newest_signed=self._report.newest_signed,
            chain_id=CHAIN,
            standing=self._report,
            has_several_nodes=len(self._nodes) > 1,
        )
        found = find_obstacles(self._chain_status(), replace(view, **self._view))
        can_spare_none = found.chain.spare == 0 and len(self.names) > len(self.majority)
        risks = (str(restart.NoReplicaToSpare(absences(found.members))),) if can_spare_none else ()
        tasks = [one for one in self._warnings if one.code in _TASKS]
        found = replace(
            found,
            chain=replace(found.chain, restart_risks=risks, **self._chain),
            task=tasks[0] if tasks else None,
            warnings=tuple(one for one in self._warnings if one not in tasks),
            sentries=tuple(network.EndpointFails(name, SENTRY_DOWN) for name in self._silent),
        )
        return replace(found, **self._found)

    def _connection(self, address, state):
        if state == "served":
            return ConnectionStatus(address, "connected", "", relay=self._replica.get("leader_id", "kms-1") or "kms-0")
        if state == "waits":
            return ConnectionStatus(address, "waiting", "")
        problem = from_os_error(self._dial_error)
        return ConnectionStatus(
            address, "dialling", "", problem.detail, reason=problem.kind.value, diagnosis=problem.diagnosis
        )

    def _chain_status(self):
        served = ValidatorNode(
            "", tuple(self.names), self._stages[Stage.NODE_LINK], HEIGHT, is_relay=True, is_voting=True
        )
        state, height = self._guard("kms-0")
        unserved = ValidatorNode("", last_height=height or None, is_relay=True)
        nodes = [
            replace(
                served if how == "served" else unserved, address=at, id=at if self._has_ids else "", **self._node_fields
            )
            for at, how in self._nodes.items()
        ]
        return ChainStatus(
            CHAIN,
            ADDRESS,
            PubKey("ed25519", ""),
            OwnGuardStatus(state, "", height=height, **self._own_guard),
            NO_VERDICT,
            connections=tuple(self._connection(*node) for node in self._nodes.items()),
            nodes=with_faults(nodes, [one for one in self._warnings if isinstance(one, inclusion.SpareNodeFails)]),
            last_signed=LastSigned(HEIGHT, round=0, step=3, signature="", signbytes=""),
            signed_at=ago(1.2),
            on_chain=self._report,
            roster=RosterStatus(1, tuple(self.names), len(self.majority)),
            rpc=tuple(RpcStatus(name, name not in self._silent) for name in SENTRIES),
            timeline=dict(sorted(self._stages.items(), key=lambda stage: -stage[1])),
        )


def rotating(cluster):
    new = ADDRESS[::-1]
    return cluster.chain(
        keys=(KeyStatus(ADDRESS, KeyState.SIGNING), KeyStatus(new, KeyState.PENDING)),
        rotation=f"the pending key {new} is ready and will start signing two blocks after its transaction, which "
        "`cmkms key rotate` prints",
    )


def _on_other_chain(cluster):
    return cluster.node("away").stall().chain(connections=(ConnectionStatus(RELAY, "refused", "", _COMPLAINT),))


def _rejected_by_relay(cluster):
    return cluster.warn(network.RejectedAt(RELAY, _REJECTED)).chain(
        connections=(ConnectionStatus(RELAY, "dialling", "", str(_REJECTED), reason="not_listed"),),
    )


def _changed_relay(cluster):
    address = "tcp://10.0.0.20:9440"
    problem = network.RelayChanged(address, "5e" * 20, f"{HOME}/priv/relays/10.0.0.20:9440.id")
    return cluster.warn(problem).chain(
        connections=(ConnectionStatus(address, "dialling", "", str(problem), reason="wrong_id"),),
    )


def _old_membership(cluster):
    return cluster.warn(network.OldMembership(1, 2))


def _state_unknown(cluster):
    return cluster.own_guard(reason=str(guards.StateUnknownToMost()))


def _executing(cluster):
    return cluster.stall().on_chain(height=HEIGHT, signed=HEIGHT - 1)


def _awaits_sentry(cluster):
    return cluster.asked(HEIGHT + 1).unverified().hold(guards.SentriesSilent(SENTRIES, HEIGHT + 1))


def _needs_confirmation(cluster):
    return cluster.unverified().stall().warn(signing.ConfirmationNeeded(CHAIN, HEIGHT + 1))


def _misses_unverified(cluster):
    return cluster.unverified().miss(MissCause.VERIFICATION, "the guards were waiting for a new block")


def _cut_off(cluster, seconds=95):
    return cluster.stop(*cluster.peers, seconds=seconds).leaderless().peer(*cluster.peers, detail="").idle(seconds)


def _turned_away(cluster):
    return _cut_off(cluster).peer(*cluster.peers, rejects_us=True).node("away")


_LOST = guards.GuardLost(
    CHAIN, HOME / f"priv/born/{CHAIN}.json", HOME / f"data/{CHAIN}/guard", guards.RenewGuardHint(HOME, "kms-0")
)
_LOOPBACK = host.Unreachable("kms-0", network.ListensOnLoopback("kms-0:9430", "kms-0", 9430, "127.0.1.1"))
_REJECTED = network.RelayRejects(f"kms-0#{'5e' * 32}")
_AWAITS_ADMISSION = membership.AwaitsAdmission("kms-1")
_UNPROVEN = guards.GuardAwaitsProof(HEIGHT + 1)
_COMPLAINT = f"the node is asking for chain 'provider', but its address is configured for {CHAIN!r}"
_CONFLICT = "cmkms already signed a different block there"

STATES = {
    "Signing": {
        "Healthy": lambda c: c,
        "A standalone replica without `rpc`": lambda _: Cluster(1).without_rpc(1.2),
        "A maintenance window": lambda c: c.replica(maintenance=ago(-3600)),
        "A key in shares": lambda c: c.view(shared=True),
        "A key rotation": rotating,
        "A second node": lambda c: c.node("served", SPARE),
        "A second node that does not share the lock": lambda c: c.node("served", SPARE).chain(
            lock_notice=str(inclusion.PowerTooHigh())
        ),
        "The other side of a hard fork": lambda c: c.chain(
            inclusion=Inclusion("standby", "on standby, because its node is running cosmoshub-5"), on_chain=None
        ),
        "A halted chain": lambda c: c.stall().unconfirmed(inclusion.ChainHalted(HEIGHT - 1), "not-due"),
        "A long block": lambda c: _executing(c).unconfirmed(inclusion.LongBlock(HEIGHT), "not-due"),
        "Every validator misses blocks": lambda c: c.warn(inclusion.MissesShared("6 of the last 20")),
    },
    "Signing, with something to repair": {
        "A stopped replica": lambda c: c.stop("kms-2"),
        "A peer's disk is slow": lambda c: c.part("kms-2", guard=host.PeerDiskSlow("kms-2", 3.0)),
        "A slow disk here hides a peer": lambda c: c.part("kms-2", guard=guards.Silent()).slow_disk(),
        "Only two members": lambda _: Cluster(2),
        "A disabled guard": lambda c: c.part("kms-2", guard=guards.PeerGuardDisabled("kms-2", "Input/output error")),
        "A lost guard": lambda c: c.part("kms-0", guard=_LOST),
        "A recreated home": lambda c: c.part("kms-2", guard=guards.HomeIsNew("kms-2")),
        "A replica without a share": lambda c: c.view(shared=True).part("kms-2", key=guards.NoShare()),
        "A replica without its key store": lambda c: c.part("kms-2", key=Verbatim(STORE_DOWN)),
        "A replica that cannot reach the node": lambda c: c.part("kms-2", node=signing.ReachesNoNode("kms-2")),
        "A replica that the relay does not list": lambda c: _rejected_by_relay(c).part(
            "kms-0", node=signing.ReachesNoNode("kms-0")
        ),
        "A replica that was restored to before a membership change": lambda _: _old_membership(Cluster(1)),
        "A broken link between two replicas": lambda c: c.peer(
            "kms-2", connected=False, reported_by="kms-1", detail="no response", round_trip_seconds=None
        ),
        "One sentry down": lambda c: c.lose_sentries(1),
        "Voting, but no sentry's RPC responds": lambda c: c.lose_sentries(),
        "No sentry in `rpc`": lambda c: c.warn(host.OnlyOwnNodes()),
        "No sentry for a key that the chain needs": lambda c: c.warn(host.NeededKeyLacksSentry()),
        "No vote in a block yet": lambda c: c.unconfirmed(inclusion.NoRecentVote(HEIGHT - 1)).on_chain(signed=0),
        "A spare node down": lambda c: c.node("away", SPARE).warn(inclusion.SpareNodeDown(SPARE)),
        "Slow votes": lambda c: c.slow_link(),
        "A spare node that has stopped responding": lambda c: c.node("waits", SPARE).warn(
            inclusion.SpareNodeSilent(SPARE)
        ),
        "A spare node that keeps dropping out": lambda c: c.node("served", SPARE).warn(
            inclusion.SpareNodeUnsteady(SPARE)
        ),
        "A spare node that keeps restarting": lambda c: c.node("served", SPARE).warn(
            inclusion.SpareNodeRestarts(SPARE, count=3, minutes=5)
        ),
        "A replica that does not reach the spare node": lambda c: c.node("served", SPARE).warn(
            inclusion.NodeUnreached(SPARE, ("kms-2",))
        ),
        "Two addresses with one relay ID": lambda c: c.node("served", SPARE).warn(
            inclusion.SameRelayId((RELAY, SPARE))
        ),
        "A spare node on another chain": lambda c: c.node("away", SPARE).chain(
            connections=(
                ConnectionStatus(RELAY, "connected", "", relay="kms-1"),
                ConnectionStatus(SPARE, "refused", "", _COMPLAINT),
            )
        ),
        "A relay that lists former members": lambda c: c.chain(
            connections=(ConnectionStatus(RELAY, "connected", "", relay="kms-1", relay_quorum=len(c.names)),)
        ),
        "A key whose credentials are expiring": lambda c: c.found(
            key_notice=Verbatim(f"cannot renew the token: {STORE_DOWN}")
        ),
        "Replicas too far apart": lambda c: c.slow(Stage.GUARDS, 1.2).local(network.ReplicasTooFar(1.2, 1)),
        "Nil votes": lambda c: c.view(nil_heights=12),
        "Lost proposals": lambda c: c.warn(inclusion.ProposalsLost(2, HEIGHT - 40)),
        "An edit that needs a restart": lambda c: c.local(host.RestartNeeded()),
        "An invalid edit": lambda c: c.local(host.ConfigUnreadable(Verbatim("line 12: unknown setting 'rcp'"))),
        "A full disk": lambda c: c.local(host.DiskFull(HOME, "space")),
        "Several unrelated problems": lambda c: c.stop("kms-2").lose_sentries(1).local(host.RestartNeeded()),
    },
    "Another signer": {
        "Its signature is on the chain": lambda c: (
            c.hold(guards.KeyTaken(), guards.GuardTaken())
            .view(signed_elsewhere=HEIGHT + 1)
            .on_chain(height=HEIGHT + 2, signed=HEIGHT + 1)
        ),
        "A second cluster has the key": lambda c: c.view(rivals=("old-0",)),
        "The node ignores every replica": lambda c: c.node("waits").stall(),
        "The key has yet to be reclaimed": lambda c: c.hold(guards.KeyTaken(), guards.GuardTaken()),
        "An exported key": lambda c: c.hold(guards.KeyExported(), guards.GuardExported()).node("waits"),
        "Before the cutover": lambda c: c.inactive().view(awaits_cut_over=True),
    },
    "The replicas cannot sign": {
        "No quorum": lambda c: c.stop(*c.majority).leaderless().stall(),
        "An election": lambda c: c.leaderless().idle(1.2),
        "A partitioned leader": lambda c: c.view(is_able=False).idle(1.2),
        "A sealed key store": lambda c: (
            c.view(is_able=False, key=Verbatim(STORE_DOWN)).part(*c.names, key=Verbatim(STORE_DOWN)).idle(95)
        ),
        "An unexplained wait": lambda c: c.view(unanswered_seconds=8).idle(14),
        "A wait that may need a stopped replica": lambda c: c.stop("kms-2").view(unanswered_seconds=8).idle(14),
        "A membership change that waits": lambda c: c.hold(
            membership.ChangeWaits(membership.NewMemberOffline("kms-3"))
        ),
        "This replica is partitioned": lambda c: _cut_off(c).stall().included(HEIGHT + 15),
        "This replica's disk is slow": lambda c: _cut_off(c, 3).slow_disk(),
        "This replica was paused": lambda c: _cut_off(c, 4).local(host.ReplicaPaused("kms-0", 4.0)),
        "This replica listens on loopback": lambda c: _cut_off(c).local(_LOOPBACK),
        "This replica is new": lambda c: _turned_away(c).inactive(),
        "This replica was invited, and has its settings": lambda c: _turned_away(c).inactive(_AWAITS_ADMISSION),
        "This replica is new, and a peer is down": lambda c: c.inactive().stop("kms-2"),
        "This replica was replaced": _turned_away,
        "This replica was removed": lambda c: c.hold(guards.ReplicaRemoved(tuple(c.peers), CHAIN)).chain(
            roster=RosterStatus(number=2, members=tuple(c.peers), together=2)
        ),
    },
    "Waiting for proof": {
        "A vote waits for a sentry": lambda c: _awaits_sentry(c).lose_sentries(),
        "A vote waits while the sentries work": lambda c: _awaits_sentry(c).included(HEIGHT - 2).idle(8),
        "The guards see no block": lambda c: c.unverified().stall().warn(signing.QuorumSeesNoBlock()),
        "The guards wait for a block": lambda c: c.unverified().hold(signing.QuorumAwaitsBlock(), _UNPROVEN),
        "No block is coming": lambda c: c.unverified().hold(signing.QuorumAwaitsProof(CHAIN, HEIGHT + 1), _UNPROVEN),
        "A reboot while the sentries are down": lambda c: (
            c.unverified().hold(signing.QuorumSeesNoBlock(), _UNPROVEN).lose_sentries()
        ),
        "A reboot during a halt": lambda c: _needs_confirmation(c).node("away"),
        "A reboot on an idle chain": lambda c: _needs_confirmation(c).unconfirmed(
            inclusion.ChainHalted(HEIGHT - 1), "not-due"
        ),
        "A reboot during a halt, without sentries": lambda c: _needs_confirmation(c).node("away").lose_sentries(),
        "A skipped height": lambda c: (
            c.asked(HEIGHT + 1).unverified().view(skipped=signing.HeightSkipped(CHAIN, HEIGHT + 1)).stall()
        ),
        "A canceled confirmation": lambda c: (
            _needs_confirmation(c).node("away").warn(signing.ConfirmationCanceled(HEIGHT + 1, RELAY))
        ),
        "The node gave up": lambda c: c.asked(HEIGHT + 1).stall().warn(signing.NodeGaveUp(HEIGHT + 1)),
        "The node gave up before the confirmation": lambda c: (
            c.asked(HEIGHT + 1).stall().warn(signing.NodeGaveUpBeforeConfirmation(CHAIN, HEIGHT + 1, HEIGHT + 1))
        ),
    },
    "The node is not voting": {
        "A stopped node": lambda c: c.node("away").stall(),
        "An unreachable node host": lambda c: c.lose_node_host().stall(),
        "A stopped node, and a state file to apply": lambda c: _state_unknown(c).node("away").stall(),
        "Both nodes stopped": lambda c: c.node("away").node("away", SPARE).stall(),
        "A relay that lists no replica": lambda c: _rejected_by_relay(c).node("away").stall(),
        "Another ID at the relay's address": lambda c: _changed_relay(c).node("away").stall(),
        "No identity for a `noise://` node": lambda c: (
            c.dial(NOISE).stall().local(host.NoiseIdentityMissing(CHAIN, HOME / "priv/node_key.json"))
        ),
        "A node on another chain": _on_other_chain,
        "A restored node": lambda c: c.refuse("regression", HEIGHT - 900),
        "A node in an earlier round": lambda c: (
            c.refuse("regression", HEIGHT)
            .view(passed=HRS(HEIGHT, 3, Step.PREVOTE))
            .chain(last_signed=LastSigned(HEIGHT, round=3, step=2, signature="", signbytes=""))
        ),
        "A node below the starting height": lambda c: (
            c.refuse("sealed", HEIGHT).view(passed=end_of(HEIGHT + 19)).chain(last_signed=None, signed_at="")
        ),
        "A node far ahead": lambda c: c.refuse("ceiling", 3 * HEIGHT),
        "A reset testnet": lambda c: c.refuse("regression", 1).on_chain(height=0, signed=0, window=0),
        "The node has lost its sentries": lambda c: c.lose_sentries().stall(inclusion.ChainUnseen()),
        "An isolated sentry": lambda c: c.stall(inclusion.SentryIsolated(HEIGHT - 1, 1)),
        "A block that does not end": lambda c: _executing(c).stall(inclusion.BlockStuck(HEIGHT, 10)).idle(660),
        "A missed upgrade": lambda c: c.stall(inclusion.LeftBehind(HEIGHT - 1, HEIGHT + 15)),
        "The chain waits for the vote": lambda c: c.stall(inclusion.AwaitsVote(HEIGHT + 1)).on_chain(
            height=HEIGHT, signed=HEIGHT - 1
        ),
        "The chain waits for a refused vote": lambda c: c.stall(
            inclusion.AwaitsRefusedVote("prevote", HEIGHT, 1, _CONFLICT)
        ),
        "The chain waits for a vote that one of two nodes holds": lambda c: c.node("served", SPARE).stall(
            inclusion.VoteUndelivered("prevote", HEIGHT, 0, SPARE)
        ),
        "No votes, and no `rpc`": lambda c: c.without_rpc(95),
    },
    "Missing blocks": {
        "A hung node": lambda c: c.miss(MissCause.NODE_SILENT).node("waits"),
        "A lagging node": lambda c: c.miss(MissCause.NODE_LATE, "it is behind the chain").idle(1.2),
        "Votes that do not spread": lambda c: c.miss_while_signing(MissCause.NOT_INCLUDED),
        "No node": lambda c: c.miss(MissCause.NO_NODE, f"no replica could reach {RELAY}").node("away"),
        "A node that has just come back": lambda c: c.miss(MissCause.NO_NODE, f"no replica could reach {RELAY}"),
        "A node that lost its replica": lambda c: c.stop("kms-2").miss(
            MissCause.NO_NODE, "the node had yet to switch from kms-2 to another replica"
        ),
        "A slow link to the node": lambda c: c.slow_link().miss_while_signing(MissCause.NODE_LINK, SLOW_VOTE),
        "A network outage": lambda c: c.miss(MissCause.NODE_LINK, f"nothing arrived from {RELAY}").lose_node_host(),
        "The wrong chain ID": lambda c: _on_other_chain(c).miss(MissCause.OTHER_CHAIN),
        "A jump in height": lambda c: (
            c.refuse("ceiling", 3 * HEIGHT).miss(MissCause.TOO_HIGH).on_chain(height=3 * HEIGHT - 1)
        ),
        "A majority of the replicas down": lambda c: c.stop(*c.majority).leaderless().miss(MissCause.NO_QUORUM),
        "Slow replicas": lambda c: c.slow(Stage.GUARDS, 0.9).miss_while_signing(
            MissCause.SLOW_REPLICAS, "the leader was waiting for kms-0, kms-2"
        ),
        "A long membership change": lambda c: c.miss(MissCause.MEMBERSHIP),
        "Unverified guards": _misses_unverified,
        "Unverified guards, and a sentry down": lambda c: _misses_unverified(c).lose_sentries(1),
        "A failing key store": lambda c: c.miss(MissCause.KEY_STORE, STORE_DOWN).view(
            unanswered_seconds=90, stall=Stall(Stage.KEY_STORE, STORE_DOWN)
        ),
        "Slow disks": lambda c: _cut_off(c).miss(MissCause.DISK, "a write on kms-0 took 3.0 s").slow_disk(),
        "Conflicting votes": lambda c: c.miss(MissCause.CONFLICT, _CONFLICT),
        "No evidence": lambda c: c.miss(*UNPROVEN),
    },
    "Outside the validator set": {
        "Not a validator": lambda c: c.jail(is_jailed=False, window=0),
        "Not a validator, and no quorum": lambda c: c.jail(is_jailed=False, window=0).stop(*c.majority).leaderless(),
        "Jailed": lambda c: c.jail(jailed_until=ago(-400)),
        "Jailed, and the outage continues": lambda c: c.jail().stop(*c.majority).leaderless(),
        "Tombstoned": lambda c: c.jail(is_tombstoned=True),
    },
}
"""For each section of the gallery, the function that brings a `Cluster` into each state."""
ALL_STATES = {title: apply for section in STATES.values() for title, apply in section.items()}


@cache
def all_statuses():
    """Return the status in each state, by title."""
    return frozendict({title: apply(Cluster()).status() for title, apply in ALL_STATES.items()})
