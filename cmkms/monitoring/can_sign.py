"""Judges whether the next vote of a chain would be signed, why not, and how many more replicas can fail.

Status, probes and alerts show this `Verdict`. The guards do not use it. Programs compare the `Code` of a verdict, so
its texts can change.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from itertools import combinations
from shlex import quote
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import NodeSeen
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, MAX_ROUND, NEVER, Step
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import to_second


class Code(StrEnum):
    """The kind of a verdict. `docs/TROUBLESHOOTING.md` has a row for each."""

    ANOTHER_SIGNER = "another-signer"
    NODE_TAKEN = "node-taken"
    NODE_HANGS = "node-hangs"
    NODE_BEHIND = "node-behind"
    ROUND_BEHIND = "round-behind"
    CHAIN_RESET = "chain-reset"
    NODE_TOO_HIGH = "node-too-high"
    HEIGHT_SKIPPED = "height-skipped"
    NODE_VOTES_NIL = "node-votes-nil"
    NODE_QUIET = "node-quiet"
    NO_VALIDATOR = "no-validator"
    JAILED = "jailed"
    TOMBSTONED = "tombstoned"
    NO_NODE = "no-node"
    OTHER_CHAIN = "other-chain"
    NOT_READY = "not-ready"
    KEY_FAILS = "key-fails"
    TOO_FEW = "too-few"
    NO_LEADER = "no-leader"
    LEADER_CUT_OFF = "leader-cut-off"
    STARTS_LATER = "starts-later"
    NO_ANSWER = "no-answer"
    NO_SPARE = "no-spare"
    TURNED_AWAY = "turned-away"
    NOT_LISTED = "not-listed"
    THIS_MACHINE = "this-machine"


DANGERS: Final = frozenset({Code.ANOTHER_SIGNER, Code.NODE_TAKEN})
"""Another signer uses the key, or may use it, so the validator may double-sign."""

ELSEWHERE_SECONDS: Final = 10
"""A node accepts the next signer and sends a request within 4 s, and within 9 s after it lost a signer."""
UNANSWERED_SECONDS: Final = 6.0
"""Longer than one attempt of a node. A shorter outage is shown as late votes."""
SEEN_ON_CHAIN_SECONDS: Final = 150
"""By then the RPC, which is asked once a minute, shows the signatures of another signer."""
NIL_HEIGHTS: Final = 5
"""If a proposer is offline, a node votes nil once or twice. If it votes nil more often, the node has a problem."""

QUIET_SECONDS: Final = 600.0
"""A healthy node asks for three signatures a block."""

NO_VALIDATOR: Final = (
    "this key is not among the validators of the chain, so its votes do not count: the validator is not created yet, "
    "has too little stake, or has another key (`cmkms key show`)"
)
_TOMBSTONED: Final = "this validator is tombstoned for a double-sign, and can never return to the validator set"
STOP_OLD_SIGNER: Final = "permanently stop the old signer, if there is one"
_STOP_IT_FIRST: Final = "Stop that signer first, and make sure that it cannot restart"
_REACHES_NONE: Final = "it reaches no node, so it cannot replace another replica: run `cmkms doctor` there"


class Refused(Struct, frozen=True):
    """A refused request of a node, with the label of the reason."""

    chain_id: str
    height: int
    reason: str
    round: int = 0


class ReplicaHealth(Struct, frozen=True):
    """The troubles of one replica with their remedies. An empty text means that there is none.

    `guard`: its guard does not answer. `key`: it cannot sign with its key or key share. `node`: it reaches no node.
    `left`: it has just disconnected, so a node may still wait for its answer. `away`: it is not connected.
    """

    replica: str
    guard: str = ""
    key: str = ""
    node: str = ""
    left: bool = False
    away: bool = False

    @property
    def trouble(self) -> str:
        """Why it does not take part in a signature."""
        return self.guard or self.key


class ChainView(Struct, frozen=True):
    """What a replica knows of one chain.

    `parts`: the members. A vote is accepted by `needed` of them. With a `shared` key they also sign together, else the
    leader signs.
    """

    parts: tuple[ReplicaHealth, ...]
    needed: int
    shared: bool = False
    first: str = ""
    """What must happen first, such as the activation; empty if nothing must."""
    why_no_leader: str = ""
    """Why this replica reaches no leader; empty if it does."""
    holder: str = ""
    """The leader, if that is another replica."""
    is_able: bool = True
    """Whether the leader can sign, by its own report or as far as this replica sees."""
    key: str = ""
    """Why the leader's key does not sign; empty if it does."""
    hears: Mapping[str, frozenset[str]] = {}
    """The replicas that each replica reaches, by its own report."""
    nodes: Mapping[str, tuple[NodeSeen, ...]] = {}
    """The nodes of the chain as each replica sees them."""
    passed: HRS = NEVER
    """Enough guards have passed this vote, so nothing new is signed there or below."""
    on_chain: int | None = None
    """The newest height with a signature of this key on the chain; None if no RPC is asked."""
    signed_elsewhere: int = 0
    """A recent height with a signature of this key that no replica made; 0 for none."""
    rivals: str = ""
    """Replicas of another cluster that sign with this key; empty if there are none."""
    skipped: int = 0
    """The height that the guards skipped, if the node has requested nothing above it since; else 0."""
    refused: Refused | None = None
    """The last request, if nodes requested nothing else recently."""
    in_vain: float = 0.0
    """How long nodes have waited for a signature (s)."""
    nil_heights: int = 0
    """How many of the last heights in a row the node has voted nil."""
    standing: OnChain = OnChain()
    """Whether the validator is in the validator set, or jailed."""
    awaits_cut_over: bool = False
    """Whether all replicas are connected and none is activated, so that whoever signs is not one of them."""
    quiet: float = 0.0
    """How long ago a node sent the last request (s)."""


class Verdict(Struct, frozen=True, kw_only=True):
    """The result for a chain. `waiting_for`: why nothing is signed, and the remedy; empty if it can sign.

    `spare`: how many more replicas can fail in any combination before signing stops; None from an older release.
    `needed`: how many of `parts` must take part.
    """

    can_sign: bool = False
    waiting_for: str = ""
    spare: int | None = None
    needed: int = 0
    parts: tuple[ReplicaHealth, ...] = ()
    elsewhere: str = ""
    """The address of a node that seems to use another signer, or empty."""
    alarm: str = ""
    """What the operator must do at once, even if the cluster can sign."""
    notice: str = ""
    """What is wrong outside cmkms, though the cluster can sign."""
    code: str = ""
    """The `Code` of the worst trouble; empty if there is none."""
    next: HRS = NEVER
    """The lowest height, round and step that can still be signed."""
    since: str = ""
    """Since when the cluster can sign, or cannot."""
    served: int | None = None
    """How many connections to its nodes are in use, at all replicas; None if a replica does not report it."""

    @property
    def is_danger(self) -> bool:
        return self.code in DANGERS

    @property
    def prospects(self) -> str:
        """How many replicas can still fail, and before the first signature, where signing starts."""
        is_unused = self.next.height > 0 and (self.next.round, self.next.step) == (0, Step.PROPOSE)
        starts = f"from height {self.next.height} on, " if is_unused else ""
        if self.spare is None:
            return f"{starts}as this replica sees it"
        if len(self.parts) == 1:
            return f"{starts}with {self.parts[0].replica} alone"
        if self.spare > 0:
            return f"{starts}and {self.spare} more replica{'s' if self.spare > 1 else ''} can fail"
        return f"{starts}but if one more replica fails, signing stops"

    @property
    def lacking(self) -> tuple[str, ...]:
        """Which replicas do not take part, with reason and remedy."""
        return _lacking(self.parts)


class _Trouble(Struct, frozen=True):
    code: Code
    text: str


def _lacking(parts: tuple[ReplicaHealth, ...]) -> tuple[str, ...]:
    return tuple(f"{part.replica}: {why}" for part in parts if (why := part.trouble or part.node))


def judge(view: ChainView) -> Verdict:
    answering = sum(not part.guard for part in view.parts)
    signing = sum(not (part.trouble if view.shared else part.key) for part in view.parts)
    parts = _with_node_troubles(view)
    spare = _spare(parts, view.needed, view.shared, tuple(sorted(view.hears.items())))
    why = _why_unable(view, min(answering, signing) if view.shared else answering) or _why_height_refused(view)
    # Before the activation, the node still uses the old signer.
    address = "" if view.first or _may_be_served(view) else node_served_elsewhere(view.nodes)
    alarm = _alarm(view, address)
    why = why or (alarm if address and not _served(view) else None) or _why_unanswered(view)
    notice = _notice(view)
    worst = alarm or why or notice
    if worst is None and len(parts) > 1 and spare <= 0:
        worst = _Trouble(Code.NO_SPARE, "")
    return Verdict(
        can_sign=why is None,
        waiting_for="" if why is None else why.text,
        spare=0 if why else max(spare, 0),
        needed=view.needed,
        parts=parts,
        next=_next_hrs(view.passed),
        elsewhere=address,
        alarm="" if alarm is None else alarm.text,
        notice="" if notice is None else notice.text,
        code="" if worst is None else worst.code,
        served=_served(view) if view.nodes else None,
    )


@lru_cache(maxsize=32)
def _spare(
    parts: tuple[ReplicaHealth, ...], needed: int, shared: bool, hears: tuple[tuple[str, frozenset[str]], ...]
) -> int:
    """Return how many replicas can fail in any combination while the others still sign."""
    lost = 0
    while lost < len(parts) and all(
        _signs(tuple(part for part in parts if part not in failed), needed, shared, dict(hears))
        for failed in combinations(parts, lost + 1)
    ):
        lost += 1
    return lost


def _signs(parts: tuple[ReplicaHealth, ...], needed: int, shared: bool, hears: Mapping[str, frozenset[str]]) -> bool:
    """Return whether one of these replicas could lead: it reaches enough guards, a key, and a replica with a node."""
    all_ids = frozenset(part.replica for part in parts)
    for leader in parts:
        if leader.away or (leader.key and not shared):
            continue
        reached = hears.get(leader.replica, all_ids)
        reachable = [part for part in parts if not part.away and (part is leader or part.replica in reached)]
        signing = sum(not (part.trouble if shared else part.guard) for part in reachable)
        if signing >= needed and any(not part.node for part in reachable):
            return True
    return False


def _served(view: ChainView) -> int:
    return sum(node.state == "served" for seen in view.nodes.values() for node in seen)


def _with_node_troubles(view: ChainView) -> tuple[ReplicaHealth, ...]:
    """Add a trouble to each replica that reaches no node, while another replica serves one."""
    isolated = {
        replica
        for replica, seen in view.nodes.items()
        if seen and all(node.state == "away" and node.seconds >= ELSEWHERE_SECONDS for node in seen)
    }
    if not isolated or not _served(view):
        return view.parts
    return tuple(replace(part, node=_REACHES_NONE) if part.replica in isolated else part for part in view.parts)


def _may_be_served(view: ChainView) -> bool:
    """Return whether disconnected replicas may serve the nodes: one that has just left, or enough to sign."""
    return any(part.left for part in view.parts) or sum(part.away for part in view.parts) >= view.needed


def _alarm(view: ChainView, address: str) -> _Trouble | None:
    proof = f"{view.rivals}, which does not belong to this cluster" if view.rivals else ""
    if not proof and view.signed_elsewhere:
        proof = f"the chain has its signature at height {view.signed_elsewhere}, which no replica has made"
    if proof:
        return _Trouble(Code.ANOTHER_SIGNER, f"another signer uses this key: {proof}. Stop that signer permanently")
    if not address:
        return None
    if view.on_chain is not None and node_served_elsewhere(view.nodes, SEEN_ON_CHAIN_SECONDS):
        return _Trouble(
            Code.NODE_HANGS,
            f"the node at {address} does not respond: it asks no replica, and no other signer uses this key. Restart "
            f"the node",
        )
    offline = " or ".join(part.replica for part in view.parts if part.away)
    unless = f", unless {offline} serves it" if offline else ""
    return _Trouble(
        Code.NODE_TAKEN,
        f"the node at {address} uses another signer, or does not respond{unless}. Stop that signer permanently, or "
        f"restart the node",
    )


def _notice(view: ChainView) -> _Trouble | None:
    """Return what is wrong outside cmkms."""
    if (excluded := _why_excluded(view.standing)) is not None:
        return excluded
    if view.awaits_cut_over:
        return _old_signer(view)
    if view.nil_heights >= NIL_HEIGHTS:
        return _Trouble(
            Code.NODE_VOTES_NIL,
            f"the node voted for no block (nil) at the last {view.nil_heights} heights: it is too slow, or has lost "
            f"its peers. Check its log, CPU, disk and peers",
        )
    connected = [node.seconds for seen in view.nodes.values() for node in seen if node.state == "served"]
    if min(view.quiet, max(connected, default=0)) < QUIET_SECONDS:
        return None
    return _Trouble(
        Code.NODE_QUIET,
        f"its node is connected, and has asked for nothing for {QUIET_SECONDS / 60:.0f} minutes: the chain stands "
        f"still, the node hangs, or the validator is jailed",
    )


def advise_activation(chain_id: str) -> str:
    return f"{STOP_OLD_SIGNER}, then run `cmkms cluster begin {quote(chain_id)}` on one replica"


def describe_exclusion(report: OnChain) -> str:
    """Return why the validator's votes do not count, or an empty string if they do."""
    excluded = _why_excluded(report)
    return "" if excluded is None else excluded.text


def _why_excluded(report: OnChain) -> _Trouble | None:
    if report.is_tombstoned:
        return _Trouble(Code.TOMBSTONED, _TOMBSTONED)
    if report.is_jailed:
        when = f". It can unjail from {to_second(report.jailed_until)} UTC" if report.jailed_until else ""
        return _Trouble(Code.JAILED, f"this validator is jailed, so its votes do not count{when}")
    return _Trouble(Code.NO_VALIDATOR, NO_VALIDATOR) if report.is_outside else None


def _old_signer(view: ChainView) -> _Trouble | None:
    """Return the evidence that the cut-over has not happened yet."""
    if view.on_chain:
        return _Trouble(Code.NOT_READY, f"the old signer is still signing with this key. {_STOP_IT_FIRST}")
    if address := node_served_elsewhere(view.nodes):
        return _Trouble(Code.NOT_READY, f"the node at {address} still uses the old signer. {_STOP_IT_FIRST}")
    return None


def _why_unanswered(view: ChainView) -> _Trouble | None:
    """Return the trouble if a node gets no signature, though no other reason is known."""
    if view.in_vain < UNANSWERED_SECONDS:
        return None
    missing = "; ".join(_lacking(view.parts))
    # If guards accepted different votes of two nodes, only the missing guards decide which vote wins.
    hint = f"a missing replica may be needed for it ({missing})" if missing else "see the log of the leader"
    return _Trouble(Code.NO_ANSWER, f"a node has waited {view.in_vain:.0f} s for a signature: {hint}")


def node_served_elsewhere(nodes: Mapping[str, tuple[NodeSeen, ...]], seconds: int = ELSEWHERE_SECONDS) -> str:
    """Return the address of a node that has let every replica wait for so long; empty if there is none."""
    waited = [
        {node.address for node in seen if node.state == "waits" and node.seconds >= seconds} for seen in nodes.values()
    ]
    return min(set.intersection(*waited), default="") if waited else ""


def _why_unable(view: ChainView, count: int) -> _Trouble | None:
    """Return why the replicas cannot sign; None if they can. `count`: how many take part, as seen from here."""
    if view.is_able and not view.why_no_leader:
        return None
    if view.first:
        return _Trouble(Code.NOT_READY, view.first)
    if view.key:
        leader = f"{view.holder} is the leader, and its key does not sign: " if view.holder else ""
        return _Trouble(Code.KEY_FAILS, leader + view.key)
    if count < view.needed:
        text = f"{view.needed} of {len(view.parts)} replicas must sign together; {'; '.join(_lacking(view.parts))}"
        return _Trouble(Code.TOO_FEW, text)
    if view.why_no_leader:
        return _Trouble(Code.NO_LEADER, view.why_no_leader)
    return _Trouble(Code.LEADER_CUT_OFF, f"{view.holder} is the leader, and does not reach enough replicas")


def _next_hrs(passed: HRS) -> HRS:
    if passed.round == MAX_ROUND:
        return HRS(min(passed.height + 1, MAX_HEIGHT), 0, Step.PROPOSE)
    if passed.step is Step.PRECOMMIT:
        return HRS(passed.height, passed.round + 1, Step.PROPOSE)
    return replace(passed, step=Step(passed.step + 1))


def _why_height_refused(view: ChainView) -> _Trouble | None:
    """Return why guards refuse the node's request, whichever replicas are online; None if they do not."""
    asked, passed = view.refused, view.passed
    if view.skipped:
        return _Trouble(
            Code.HEIGHT_SKIPPED,
            f"height {view.skipped} is skipped, because this key may have signed it, before a restore or in another "
            f"signer, and the chain seems to wait there. If it has signed nothing there: run `cmkms cluster begin`, "
            f"then restart the node",
        )
    if asked is None:
        return None
    if asked.reason == "ceiling":
        return _Trouble(
            Code.NODE_TOO_HIGH,
            f"the node asks for height {asked.height}, too far above {passed.height}, where the key signed last. If "
            f"the chain is really there, stop each replica in turn and run `cmkms chain allow-height "
            f"{quote(asked.chain_id)} {asked.height}`",
        )
    if passed.round == MAX_ROUND and asked.height <= passed.height:
        text = f"signing starts at height {passed.height + 1}, as you set with `--above`; the node is at {asked.height}"
        return _Trouble(Code.STARTS_LATER, text)
    if asked.reason != "regression" or (asked.height, asked.round) >= (passed.height, passed.round):
        return None
    if asked.height == passed.height:
        return _Trouble(
            Code.ROUND_BEHIND,
            f"the node asks for round {asked.round} of height {asked.height}, and the key has signed up to round "
            f"{passed.round}. Nothing has to be done: signing continues in round {passed.round + 1}",
        )
    if asked.height == 1:
        lower = "cmkms guard replace --lower --above 0" if len(view.parts) == 1 else "cmkms cluster lower --to 0"
        on_each = "stop this replica, and run" if len(view.parts) == 1 else "run on every replica"
        return _Trouble(
            Code.CHAIN_RESET,
            f"the node asks for height 1, and the key has signed up to {passed.height}: the chain has begun again. "
            f"Only if this is a test network that was reset, {on_each} `{lower} {quote(asked.chain_id)}`",
        )
    return _Trouble(
        Code.NODE_BEHIND,
        f"the node asks for height {asked.height}, and the key has signed up to {passed.height}: the node is behind, "
        f"or was restored from a backup",
    )
