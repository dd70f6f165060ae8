"""Handles an operator's commands to a running replica: where its key starts, or a change of members. Pure.

An operator can never start a key below what any replica knows. A refused command is answered with the reason.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from shlex import quote
from typing import Any, Final, cast

from msgspec import ValidationError, convert, to_builtins

from cmkms.cluster.peers.messages import MAX_MEMBERS
from cmkms.config.ids import key_named
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, InitialWatermark, WatermarkKind, unusable
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import NO_NONCE, GuardPhase, GuardStatus
from cmkms.core.membership.signed_statements import Machine
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER, end_of
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.monitoring.can_sign import node_served_elsewhere
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.chain.chain import Chain
from cmkms.replica.commands.approved_lists import explain_differences, list_differences, why_not_ready_for_new_chain
from cmkms.replica.commands.rotation import ROTATION_REQUESTS, answer_rotation_request
from cmkms.replica.commands.served_keys import current_keys, served_keys
from cmkms.replica.control import UNKNOWN_BEFORE, UNKNOWN_REQUEST
from cmkms.replica.home.guard_recovery import lowering_objection
from cmkms.replica.home.guard_status import guard_state_name
from cmkms.replica.membership.activation import absent
from cmkms.replica.replica import Replica
from cmkms.signing.shares.sharing import Sharing, whole_key_status

Reply = dict[str, Any]
"""Plain values for JSON: `ok`, and `why` if the command is refused."""

_SHARE_COMMANDS: Final = frozenset({"shares", "renew shares", "set threshold", "share the key", "delete old shares"})
_IS_WHOLE: Final = "each replica has the whole key; `cmkms cluster change --shares` puts it into shares"
_MAX_SHOWN: Final = 80
"""Characters of the request in an answer."""


def operate(replica: Replica, request: dict[str, Any]) -> Reply:
    if not isinstance(request.get("do"), str) or not isinstance(request.get("chain"), str | None):
        return _refused(f"expected what to do, and the id of a chain, in words: {_as_json(request)}")
    if request.get("do") == "hand over":
        why = replica.hand_over(str(request.get("to") or ""))
        return _refused(why) if why else {"ok": True}
    if request["do"] in ROTATION_REQUESTS:
        return answer_rotation_request(replica.key_rotation, _chains_of(replica.chains), request)
    return (_operate_shares if request.get("do") in _SHARE_COMMANDS else _operate_guards)(replica, request)


def _operate_guards(replica: Replica, request: dict[str, Any]) -> Reply:
    named = request.get("chain")
    if named is None and len(replica.chains) == 1:
        (named,) = replica.chains
    chain = replica.chains.get(key_named(named)) if isinstance(named, str) else None
    if chain is None:
        asked = "which chain?" if named is None else f"chain {_as_json(named)} is not served here:"
        return _refused(f"{asked} this replica serves {_chains_of(replica.chains)}")
    if request.get("lower_to") is not None and (why := lowering_objection(chain.files.state_file)):
        return _refused(why)
    return _operate_key(replica, chain, request)


def _operate_key(replica: Replica, chain: Chain, request: dict[str, Any]) -> Reply:
    match request.get("do"):
        case "known":
            return _activation_status(replica, chain)
        case "keys":
            return {"ok": True, "keys": to_builtins(served_keys(replica, chain))}
        case "check approvals":
            return _check_approvals(replica, chain, request)
        case "begin":
            return _begin(replica, chain, request)
        case "open" | "leave" | "come back":
            return _pause_or_resume(replica, chain, request)
        case "progress":
            return _progress(chain)
        case "plan":
            return _plan(replica, chain, request)
        case "change":
            return _change(replica, chain, request)
        case other:
            return {"ok": False, "code": UNKNOWN_REQUEST, "why": f"{_as_json(other)} {UNKNOWN_BEFORE}"}


def _pause_or_resume(replica: Replica, chain: Chain, request: dict[str, Any]) -> Reply:
    """Sign a skipped height, or stop signing because another signer takes over, or resume: with all keys of a chain."""
    height, current = request.get("height"), current_keys(replica, chain)
    keys = [key for key in replica.keys_of(chain.chain_id) if key in current or (key.is_active and key.healthy)]
    needs_second = False
    match request.get("do"):
        case "leave":
            if served := chain.key_handover.served:
                return {"ok": True, "left": chain.key_handover.gone, "served": served}
            if any(key.key_handover.is_return_announced for key in keys):
                return {"ok": True, "left": 0, "is_returning": True}
            if not all(key.healthy for key in current[1:]):
                return _refused("the guard of a new key cannot be used here: run this on another replica")
            refusals = [key.key_handover.give_away() for key in keys]
        case "come back":
            rivals = [f"{key.rivals.why_stopped}: stop that first" for key in keys if key.rivals.why_stopped]
            refusals = rivals or [key.key_handover.take_back() for key in keys]
            needs_second = any(key.key_handover.needs_second_return for key in current)
        case _ if isinstance(height, int):
            skipping = [key for key in keys if key.witnesses.last == height] or [chain]
            refusals = [key.witnesses.open(height) for key in skipping]
            needs_second = any(key.witnesses.needs_second_opening(height) for key in skipping)
        case _:
            refusals = ["expected a height"]
    replica.broadcast.announce()
    if why := next(filter(None, refusals), ""):
        return _refused(why)
    return {
        "ok": True,
        "left": chain.key_handover.gone,
        "needs_second_replica": needs_second,
        "can_sign": any(key.key_handover.may_still_sign for key in current),
        "stands": to_builtins(max(key.guards.highest_vote for key in keys)),
    }


def _check_approvals(replica: Replica, chain: Chain, request: dict[str, Any]) -> Reply:
    """Refuse, with the remedy, if the approved lists do not allow dealing shares to the members.

    A membership change rewrites the local list, and names in `changing` the replicas that it adds or removes. It only
    needs this machine's approval of the other members.
    """
    differences = list_differences(replica, chain)
    if isinstance(changing := request.get("changing"), list):
        differences = [
            found for found in differences if found.is_local and any(one not in changing for one in found.unapproved)
        ]
    return _refused(explain_differences(differences)) if differences else {"ok": True}


def _operate_shares(replica: Replica, request: dict[str, Any]) -> Reply:
    """Carry out a command about key shares. Their chain may not be served yet."""
    named, known = request.get("chain"), [*replica.chains, *replica.sharings]
    key_id = known[0] if named is None and len({*known}) == 1 else key_named(named or "")
    sharing, chain = replica.sharings.get(key_id), replica.chains.get(key_id)
    if sharing is None:
        if chain is None:
            return _refused(f"which chain? This replica serves {_chains_of(known)}")
        return _without_sharing(chain, request)
    wants_whole = request["do"] == "share the key"
    if request["do"] != "shares" and sharing.is_whole != wants_whole:
        return _refused("the key is in shares already" if wants_whole else _IS_WHOLE)
    why = _do_with_shares(replica, sharing, request)
    return _refused(why) if why else {"ok": True, **sharing.status()}


def _without_sharing(chain: Chain, request: dict[str, Any]) -> Reply:
    """Answer for a whole key that cannot be split, or only after the replica has reopened its keys."""
    if why := KEY_TYPES[chain.key.type_name].why_not_in_shares:
        return _refused(why)
    if chain.files.alone:
        return _refused("a standalone replica has no key shares")
    if request["do"] != "shares":
        return _refused(_IS_WHOLE)
    members = [part.replica for part in chain.availability.parts]
    obstacle = {"needs_reopening": True} if isinstance(chain.key, WholeKey) else {"is_external": True}
    return {"ok": True, **whole_key_status(chain.key_id, chain.key.pub_key, members), **obstacle}


def _do_with_shares(replica: Replica, sharing: Sharing, request: dict[str, Any]) -> str:
    match request:
        case {"do": "renew shares"}:
            return sharing.renew()
        case {"do": "share the key"}:
            return sharing.put_into_shares()
        case {"do": "delete old shares"}:
            return sharing.delete_old()
        case {"do": "set threshold", "threshold": int(threshold), "why": str(reason)}:
            served = replica.chains.get(sharing.key_id)
            roster = None if served is None else served.roster
            if roster is not None and roster.needed != threshold:
                return f"{roster.needed} sign together: `cmkms shares threshold` of this release changes that"
            return sharing.set_threshold(threshold, reason)
        case _:
            return ""


def _plan(replica: Replica, chain: Chain, request: dict[str, Any]) -> Reply:
    """Return the effect of a change, and on how many replicas it has to be approved.

    A change without effect on a whole key is refused, unless the request sets `may_be_done`.
    """
    roster, name = chain.roster, chain.chain_id
    if roster is None:
        armed = [member.member_id for member in chain.guards.all.values() if member.claim.phase is GuardPhase.ARMED]
        if armed:
            return _refused(f"this replica is no member yet: run this on {' or '.join(armed)}")
        return _refused(f"chain {name} is not active yet: {chain.waiting_for}")
    if chain.key_handover.gone:
        return _refused("another signer has the key: take it back first, with `cmkms cluster begin`")
    lowers_to = _lowers_to(request)
    if isinstance(lowers_to, str):
        return _refused(lowers_to)
    machines = _machines(replica, chain, roster, request)
    if isinstance(machines, str):
        return _refused(machines)
    guards = chain.guards.all
    connected = {Machine(other.member, other.identity) for other in replica.others}
    statuses = {
        machine.id: _join_status(machine, chain, roster, is_connected=machine in connected) for machine in machines
    }
    unfit = [f"{member} {why}" for member, why in statuses.items() if why not in _JOIN_STATUSES]
    unfit += [
        f"{member} has a guard that signs with others, or did: if that is over, stop the replica, run "
        f"`cmkms guard replace {quote(name)}` there, start it, and run this again"
        for member, status in statuses.items()
        if status == "new" and chain.roster_change.is_foreign(member)
    ]
    needed = request.get("threshold") or chain.roster_change.approvals.needed_for(machines)
    if not isinstance(needed, int) or not len(machines) // 2 < needed <= len(machines):
        return _refused(f"expected {majority(len(machines))} to {len(machines)} that sign together")
    if unfit:
        return _refused("; ".join(unfit))
    dropped = [member.id for member in roster.members if member.id not in statuses]
    changes = bool("new" in statuses.values() or dropped or needed != roster.needed)
    away = [member for member, status in statuses.items() if status == "away"]
    # With key shares the command also writes the list of this machine, even if the others have finished the change.
    if lowers_to is None and not changes and chain.sharing is None and not request.get("may_be_done"):
        gone = f"; {', '.join(away)} cannot be used or reached, and would stay so" if away else ""
        unlisted = " ".join(member for member in away if member not in replica.listed)
        hint = f". Editing `peer` removes no member: run `cmkms cluster remove {unlisted}`" if unlisted else ""
        return _refused(f"these replicas sign for chain {name} already: nothing to change{gone}{hint}")
    highest = max(guard.claim.hrs for guard in guards.values())
    if lowers_to is not None and (away or highest <= lowers_to):
        return _refused(
            f"{', '.join(away)}: not there, and all guards are lowered at once. Start it, and run this again"
            if away
            else f"the guards stand at {highest} at most, which is not above {lowers_to}: nothing to lower"
        )
    return {
        "ok": True,
        "chain": chain.key_id,
        "changes": changes or lowers_to is not None,
        "from": roster.number,
        "members": [machine.id for machine in machines],
        "identities": {machine.id: machine.identity.hex() for machine in machines},
        "before": [member.id for member in roster.members],
        "new": [member for member, status in statuses.items() if status == "new"],
        "away": away,
        "dropped": dropped,
        "together": needed,
        "approvals": chain.roster_change.approvals.approvals_required_at(
            roster, machines, needed, lowers=lowers_to is not None
        ),
        "lowers_to": None if lowers_to is None else str(lowers_to),
        "at": str(highest),
    }


_JOIN_STATUSES: Final = {"kept", "new", "away"}


def _join_status(machine: Machine, chain: Chain, roster: Roster, *, is_connected: bool) -> str:
    """Return how a machine would join: "kept", "new" or "away"; or why it cannot."""
    former = next((member for member in roster.members if Machine(member.id, member.identity) == machine), None)
    guard = chain.guards.all.get(machine.id)
    if guard is None and former is None and is_connected:
        # With key shares it creates its guard only after the change has given it a share.
        return "new" if chain.sharing is not None else f"is connected, but lacks the key {chain.key.address}"
    if guard is None or guard.identity != machine.identity:
        if former:
            return "away"
        return "is not connected. Start it. If it runs already, run this on a replica that its `peer` names"
    claim = guard.claim
    if claim.phase in {GuardPhase.REFUSED, GuardPhase.FUSED} or claim.nonce == NO_NONCE:
        return "away" if former else f"has a guard that cannot be used: {claim.reason or claim.phase.name.lower()}"
    return "kept" if guard.member == former else "new"


def _change(replica: Replica, chain: Chain, request: dict[str, Any]) -> Reply:
    """Approve a change for this replica's operator. With key shares it also becomes this machine's list."""
    plan = _plan(replica, chain, request)
    if not plan["ok"]:
        return plan
    roster, lowers_to = chain.roster, _lowers_to(request)
    if roster is None or roster.number != request.get("from"):
        return _refused("who signs has changed since this was planned; look at it once more")
    machines = _machines(replica, chain, roster, request)
    if isinstance(machines, str) or isinstance(lowers_to, str):
        return _refused("expected the members that were planned")
    why = ""
    if chain.sharing is not None and lowers_to is None:
        why = chain.sharing.hand_to({machine.id: machine.identity for machine in machines}, plan["together"])
    if not why and plan["changes"]:
        why = chain.roster_change.approve(machines, plan["together"], lowers_to)
    elif not why:
        chain.roster_change.take_back()
    return _refused(why) if why else _progress(chain)


def _lowers_to(request: dict[str, Any]) -> HRS | str | None:
    height = request.get("lower_to")
    if height is None:
        return None
    if request.get("members") is not None or not isinstance(height, int) or not 0 <= height <= MAX_HEIGHT:
        return "expected a height to lower to, and no members: all guards begin again at once"
    return end_of(height)


def _machines(replica: Replica, chain: Chain, roster: Roster, request: dict[str, Any]) -> tuple[Machine, ...] | str:
    """Return the named machines with their identities, or what is wrong with them.

    Without names: all members, and all in the peer list that were never removed. With `+ID` and `!ID`: the members,
    with or without these. A member keeps its identity, unless an operator typed another one here: in the peer list, or
    in `identities`.
    """
    present = {member.id: member.identity for member in roster.members}
    listed = replica.listed
    named = request.get("members")
    if request.get("lower_to") is not None:
        wanted: tuple[str, ...] | None = tuple(present)
    elif named is None:
        former = {member.id for proof in chain.roster_change.proofs for member in proof.before.members}
        wanted = (*present, *(member for member in listed if member not in {*present, *former}))
    else:
        wanted = _ids(named)
    typed = _identities(request.get("identities") or {})
    if wanted is None or typed is None:
        return "expected a list of replica ids, each once, and identities in hex digits"
    if all(entry.startswith(("+", "!")) for entry in wanted):
        joining, leaving = ({entry[1:] for entry in wanted if entry[0] == sign} for sign in "+!")
        wanted = tuple(({*present} | joining) - leaving)
    guards = chain.guards.all

    def identity(member: str) -> bytes:
        if given := typed.get(member):
            return given
        if chain.sharing is not None:
            # It gets a share, so only an identity counts that was typed on this machine.
            return chain.sharing.listed.identity_of(member) or listed.get(member, b"")
        connected = guards[member].identity if member in guards else b""
        is_listed = bool(connected) and member in listed and listed[member] in {connected, b""}
        return connected if is_listed else present.get(member) or listed.get(member) or connected

    machines = [Machine(member, identity(member)) for member in wanted]
    if unknown := sorted(machine.id for machine in machines if not machine.identity):
        if chain.sharing is not None:
            return f"{', '.join(unknown)}: its key was not typed on {replica.others.me}. Use `cmkms cluster add LINE`"
        return f"{', '.join(unknown)}: not in the peer list ({', '.join(sorted({**listed, **present}))})"
    return tuple(sorted(machines, key=lambda machine: machine.id))


def _identities(typed: object) -> dict[str, bytes] | None:
    try:
        return {member: bytes.fromhex(identity) for member, identity in convert(typed, dict[str, str]).items()}
    except ValueError:
        return None


def _ids(members: object) -> tuple[str, ...] | None:
    if not isinstance(members, list):
        return None
    entries = cast("list[object]", members)
    found = tuple(member for member in entries if isinstance(member, str))
    return found if 0 < len(found) <= MAX_MEMBERS and len(found) == len(entries) == len(set(found)) else None


def _activation_status(replica: Replica, chain: Chain) -> Reply:
    """Return the progress of the activation: the connected replicas, what each one knows, and what a node requests."""
    others, on_chain = replica.others, chain.on_chain.newest_report or OnChain(trouble="no node is asked")
    guards, current = chain.guards.all, current_keys(replica, chain)
    chain.asked.note(chain.asked_now.height)
    waits = any((chain.asked_now.height, *(other.asked.get(chain.key_id, NEVER).height for other in others)))
    armed = [member for member, guard in guards.items() if guard.claim.phase is GuardPhase.ARMED]
    return {
        "ok": True,
        "chain": chain.key_id,
        "begun": bool(armed) or chain.is_active,
        "signing": [] if chain.roster is None else [member.id for member in chain.roster.members],
        "why": chain.waiting_for,
        "pub_key": chain.key.pub_key.hex(),
        "members": list(others.members),
        "outdated": "" if chain.is_active else why_not_ready_for_new_chain(replica),
        "absent": absent(others, chain.key_id),
        "nodes": sum(other.status.nodes for other in others if other.status is not None) + replica.count_nodes(),
        "served": sum(node.state == "served" for nodes in chain.nodes.values() for node in nodes),
        "elsewhere": node_served_elsewhere(chain.nodes, 0),
        # The height that the chain has reached at least. A signature there implies that the node now requests the next
        # one.
        "asked": max(chain.asked.height, on_chain.signed + 1 if on_chain.signed else 0),
        # Only a node that waits for a vote shows the present height of the chain.
        "asks": waits,
        # The RPC of a node can raise the starting height, or object to it. It cannot start a key.
        "newest": on_chain.height,
        "rpc": not on_chain.trouble or on_chain.is_behind,
        "has_rpc": bool(chain.config.rpc),
        "behind": on_chain.trouble if on_chain.is_behind else "",
        "asked_seconds": chain.asked.seconds,
        "found": {member: to_builtins(guard.claim.beyond) for member, guard in guards.items()},
        "refused": {member: guard.claim.reason for member, guard in guards.items() if guard.claim.reason},
        "stands": to_builtins(chain.guards.highest_vote),
        "state_file": str(chain.files.state_file),
        "skipped": max(key.witnesses.last for key in current),
        "left": any(key.key_handover.gone for key in current),
    }


def _begin(replica: Replica, chain: Chain, request: dict[str, Any]) -> Reply:
    """Apply the operator's statement: `initial`, where the key starts, and `members`, whose guards start."""
    if chain.is_active:
        return _refused(f"chain {chain.key_id} has begun already")
    try:
        initial = convert(request.get("initial"), InitialWatermark)
        members = convert(request.get("members"), list[str])
    except ValidationError as error:
        return _refused(f"expected where the key stands, and the replicas that begin: {error}")
    if initial.kind is not WatermarkKind.STATE and initial != NEVER_SIGNED:
        return _refused("expected a state, or that the key has never signed")
    if defect := unusable(initial, chain.key_id):
        return _refused(f"this is no state of chain {chain.key_id}: {defect}")
    for member, guard in chain.guards.all.items():
        if guard.claim.beyond.hrs > initial.hrs:
            return _refused(f"{member} knows of {guard.claim.beyond.hrs.words}: the key cannot begin below that")
    together = tuple(member for member in replica.others.members if member in members)
    why = replica.begin(chain.key_id, initial, together)
    return _refused(why) if why else _activation_status(replica, chain)


def _progress(chain: Chain) -> Reply:
    roster, roster_change = chain.roster, chain.roster_change
    guards = chain.guards.all
    members = [] if roster is None else [member.id for member in roster.members]
    ready = {member for member, guard in guards.items() if roster and guard.claim.answers_for(roster.id)}
    sharing = chain.sharing
    keeping = [] if sharing is None or sharing.is_whole else sharing.held_beside(members)
    wanted = roster_change.approvals.wanted
    return {
        "ok": True,
        "chain": chain.key_id,
        "under_way": wanted is not None or chain.guards.is_closed,
        "why": roster_change.why,
        "generation": 0 if roster is None else roster.number,
        "members": members,
        "together": 0 if roster is None else roster.needed,
        "left_behind": [*(member for member in members if member not in ready), *keeping],
        "in_shares": sharing is not None,
        "guards": {member: _describe_guard(guard.claim) for member, guard in guards.items()},
        "lower_to": None if wanted is None or wanted.lowers_to is None else wanted.lowers_to.height,
        "approved": [] if wanted is None else roster_change.approvals.approved_by(wanted),
    }


def _describe_guard(claim: GuardStatus) -> str:
    why = f"; {claim.reason}" if claim.reason else ""
    return f"{guard_state_name(claim.phase, claim.roster_id)}, at {claim.hrs}{why}"


def _chains_of(key_ids: Iterable[KeyId]) -> str:
    return ", ".join(dict.fromkeys(map(chain_of, key_ids))) or "no chain"


def _as_json(value: object) -> str:
    return json.dumps(value)[:_MAX_SHOWN]


def _refused(why: str) -> Reply:
    return {"ok": False, "why": why}
