"""One replica's side of a consensus key rotation (`cmkms key rotate`).

The replica on which the command runs creates and activates the key (`KeyRotation.advance`). `exchange.py` distributes
it to the other members, and `retirement.py` retires the old key once the chain has switched. Every step is idempotent,
so an interrupted command can simply be run again.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.cluster.peers.messages import MAX_GUARDS, KeyRequest, KeyTable, NewKey, NoiseKey
from cmkms.common.reports import KeyState
from cmkms.core.errors import OperatorError
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.record_format import MAX_CHAIN_ID_BYTES
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import chain_and_hrs_of
from cmkms.core.votes.names import ChainId, KeyId, chain_of, key_id_of, number_of
from cmkms.keys.file import generate_key
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.monitoring.health import absences, why_unable
from cmkms.problems import Problem, Verbatim, all_of
from cmkms.problems.actions import Action
from cmkms.problems.keys import (
    AwaitingKeyReports,
    GeneratingKey,
    MembersConnecting,
    MembersNeedKey,
    NewKeyBlocked,
    NewKeyHasOtherMembers,
    NewKeyInactive,
    NotAMember,
    OtherPendingKey,
    RotationAborted,
    StoringKey,
)
from cmkms.problems.signing import AtReplica
from cmkms.replica.control.replies import RotationPlan
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_left_out, situation
from cmkms.replica.ports import Ports, Send
from cmkms.replica.rotation.exchange import KeyExchange
from cmkms.replica.rotation.noise_keys import NoiseKeyExchange, needs_noise_key
from cmkms.replica.rotation.retirement import Retirement
from cmkms.replica.rotation.validator_keys import ValidatorKeys, members_digest
from cmkms.signing.shares.sharing import Sharing

CONFIRM_SECONDS: Final = 2.0
"""How long a starting replica waits for its peers before it dials the nodes anyway. A starting node waits 3 s."""


class Obstacle(Struct, frozen=True):
    """Why a new key is not ready. Unless `needs_operator` is set, the replicas are still working on it."""

    problem: Problem
    needs_operator: bool = True


class KeyRotation:
    """Coordinates the key rotations of all chains on one replica."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        keys_of: Callable[[ChainId], list[OpenKey]],
        sharings: Mapping[KeyId, Sharing],
        ports: Ports,
        others: OtherReplicas,
        send: Send,
        on_eligibility: Callable[[Iterable[ChainId]], None],
    ) -> None:
        """Initialize the coordinator.

        `keys_of` returns a chain's keys, oldest first. `on_eligibility` is called with the chains for which this
        replica may have gained or lost nodes, because of `ineligible_chains`, `unconfirmed_chains` or a Noise identity.
        """
        home = ports.keys
        self._on_eligibility = on_eligibility
        self.ineligible_chains: Final = set[ChainId]()
        """The chains whose nodes this replica must not serve, because it is missing a key or is not a member."""
        self.unconfirmed_chains = set[ChainId]()
        """The chains whose nodes this replica must not serve for now, because its keys may have been retired."""
        self._started_at = others.clock()
        self._keys = keys
        self._keys_of = keys_of
        self._sharings = sharings
        self.home: Final = home
        self._others = others
        self.retirement: Final = Retirement(home)
        self.exchange: Final = KeyExchange(home, self.retirement, sharings, others, send)
        self._noise_keys = NoiseKeyExchange(send, ports.environment.log, on_eligibility)
        self._unstored_keys: dict[KeyId, WholeKey] = {}
        """New keys that are not stored yet.

        Retries reuse them, so that a failing key store does not fill up with keys.
        """

    def keys(self, chain: ChainId) -> ValidatorKeys | None:
        """Return a chain's keys, or None if none is being served."""
        served = self._keys_of(chain)
        return ValidatorKeys(served, self.home.stored) if served else None

    def run_periodic(self) -> None:
        """Advance the rotations of all chains. Call this once a second."""
        for chain in sorted(self._rotated_chains()):
            if (keys := self.keys(chain)) is not None:
                self.retirement.step(keys)
            self.synchronize(chain)
        chains_without_noise_key = {key.chain_id for key in self._keys.values() if needs_noise_key(key)}
        for chain in sorted(chains_without_noise_key):
            if (keys := self.keys(chain)) is not None:
                self._noise_keys.step(keys)

    def _rotated_chains(self) -> set[ChainId]:
        """Return the chains that have had more than one key here, or for which a peer has sent a key table."""
        chains = {chain_of(key_id) for key_id in (*self._keys, *self.home.stored) if number_of(key_id) > 1}
        for other in self._others:
            # The previous release starts every session with a table that has no chain ID.
            chains.update(chain for chain in other.key_tables if chain)
        return chains

    def confirm_keys(self) -> None:
        """Update `unconfirmed_chains`, whose keys the members may have retired while this replica was away.

        Call this at startup, after a peer's first status, and periodically.
        """
        chains = {key.chain_id for key in self._keys.values()}
        confirmed = {key.chain_id for key in self._keys.values() if _majority_has_key(key)}
        unconfirmed = set[ChainId]()
        for chain in chains - confirmed:
            keys = self.keys(chain)
            if keys is not None and self._may_be_retired(keys):
                unconfirmed.add(chain)
        if changed := unconfirmed ^ self.unconfirmed_chains:
            self.unconfirmed_chains = unconfirmed
            self._on_eligibility(changed)

    def _may_be_retired(self, keys: ValidatorKeys) -> bool:
        """Return True if a chain's keys, which no majority has confirmed, may be outdated, as after a restore.

        A node that is given a retired key requests no votes, so it never moves on to another replica. A false alarm
        costs nothing, because this replica cannot sign without a majority anyway, so any one sign is enough.
        """
        if self._others.clock() < self._started_at + CONFIRM_SECONDS:
            return True  # The peers have not had time to connect.
        chain_reports = (key.on_chain.newest_report for key in keys.served.values())
        if all(report is not None and report.is_outside for report in chain_reports):
            return True  # None of our keys is in the validator set.
        # Check whether a member signs with a key that is newer than any of ours.
        signing_ids = (report.key_id for _, report in self.exchange.reports(keys) if report.state is KeyState.SIGNING)
        return any(number_of(key_id) > number_of(keys.newest) for key_id in signing_ids)

    def synchronize(self, chain: ChainId) -> None:
        """Compare a chain's keys with those of the other members, and act on any differences."""
        if (keys := self.keys(chain)) is None:
            self.exchange.withdraw(chain)
            self.ineligible_chains.discard(chain)
            return
        self.retirement.follow_members(keys)
        self.exchange.step(keys)
        was_ineligible = keys.chain in self.ineligible_chains
        is_ineligible = is_left_out(keys.in_use) or bool(self.exchange.missing_keys(keys))
        if is_ineligible:
            self.ineligible_chains.add(keys.chain)
        else:
            self.ineligible_chains.discard(keys.chain)
        if is_ineligible != was_ineligible:
            self._on_eligibility([keys.chain])

    def predecessor(self, key: OpenKey) -> Guard | None:
        """For an inactive rotated key, return the current key's guard, whose members will activate it."""
        if not key.config.is_rotated or key.is_active:
            return None
        keys = self.keys(key.chain_id)
        if keys is None or keys.in_use is key:
            return None
        return keys.in_use.guard

    def received(self, other: OtherReplica, message: NewKey | KeyTable | KeyRequest | NoiseKey) -> None:
        """Handle a peer's message about a chain's keys, unless it needs a key and we serve none for that chain."""
        match message:
            case KeyTable(chain_id=chain):
                self.exchange.store_table(other, message)
                self.synchronize(chain)
            case NoiseKey(chain_id=chain) if keys := self.keys(chain):
                self._noise_keys.received(keys, other, message)
            case KeyRequest(key_id=key_id) if keys := self.keys(chain_of(key_id)):
                self.exchange.answer_request(keys, other, message)
            case NewKey(key_id=key_id) if keys := self.keys(chain_of(key_id)):
                self.exchange.receive_key(keys, other, message)

    # ------------------------------------------------------------------------------------------------- operator actions

    def plan(self, keys: ValidatorKeys, *, shares: bool) -> RotationPlan:
        """Choose the key to rotate to. `shares` requests a key that is generated as shares.

        Raises:
            OperatorError: If the key cannot be rotated.
        """
        current = keys.in_use
        key_id = keys.pending
        shares = shares or current.sharing is not None
        _check_signing_key(current)
        # Continue with the pending key if there is one, unless it is whole and the operator now wants shares.
        if key_id is None or (shares and not keys.is_in_shares(key_id)):
            _check_new_key(current, shares=shares)
            key_id = self._next_key_id(keys)
        height = keys.last_vote_heights[current.key_id]
        return RotationPlan(key_id, shares, current.key_id, current.address, height, current.config.rpc, keys.states)

    def _next_key_id(self, keys: ValidatorKeys) -> KeyId:
        """Return the ID for a chain's next key. Raises `OperatorError` if the chain cannot have another."""
        if not keys.has_room_for_key or len(self._keys) >= MAX_GUARDS:
            raise OperatorError(
                f"{keys.chain} has too many keys; run `cmkms key delete-retired --discarded` on every replica"
            )
        key_id = key_id_of(keys.chain, self.exchange.newest_number(keys) + 1)
        if len(key_id.encode()) > MAX_CHAIN_ID_BYTES:
            raise OperatorError(
                f"cannot rotate the key for {keys.chain}: the chain ID and key number must fit in "
                f"{MAX_CHAIN_ID_BYTES} bytes; create new home directories with `cmkms cluster init "
                "--generate-key` instead"
            )
        return key_id

    def advance(self, keys: ValidatorKeys, key_id: KeyId, *, shares: bool) -> Obstacle | None:
        """Create and activate the planned key. Call this until it returns None. May raise `OperatorError`."""
        state = keys.states.get(key_id)
        if key_id != self.plan(keys, shares=shares).key_id:
            raise OperatorError(
                f"the new key is now {state or 'out of date'}, so there is no transaction to send; see `cmkms key "
                "show`, and run `cmkms key rotate` on one replica if you still need a new key"
            )

        # Step 1: create and store the key. One that is generated as shares has no material until the DKG has run.
        current = keys.in_use
        if state is None:
            if obstacle := self._why_not_create(keys):
                return obstacle
            key = None
            if not shares and current.sharing is None:
                key_type = KEY_TYPES[current.consensus_key.type_name]
                key = self._unstored_keys.setdefault(key_id, generate_key(key_type))
            self.home.add(key_id, key, keys.new_entry())
            return self._reported_obstacle(keys) or Obstacle(StoringKey(), needs_operator=False)
        self._unstored_keys.pop(key_id, None)

        # Step 2: activate it with the current key's members. Its guards may start from zero only if RPC confirms that
        # it is not a validator.
        new_key = keys.served.get(key_id)
        if new_key is not None and not new_key.is_active:
            report = new_key.on_chain.newest_report
            is_unknown_to_chain = report is not None and report.is_outside
            if is_unknown_to_chain and not self.exchange.missing_keys(keys):
                founders = tuple(sorted(member for member, _ in current.guard.founders))
                with suppress(OperatorError):  # `obstacle` reports why the key is still inactive.
                    new_key.activation.begin(NEVER_SIGNED, founders)

        # Step 3: distribute it, and wait until every member can sign with it.
        self.exchange.step(keys)
        return self.obstacle(keys, key_id)

    def abort(self, keys: ValidatorKeys, key_id: KeyId) -> list[str]:
        """Discard a key, and return the connected members (including this one) on which it is still pending."""
        if keys.states.get(key_id) not in {KeyState.PENDING, KeyState.DISCARDED}:
            raise OperatorError(f"too late to abort: the key is {keys.states.get(key_id, 'unknown')}")
        if not keys.entry(key_id).is_discarded:
            self.home.discard(key_id, RotationAborted())
            return [self._others.me]  # The write is asynchronous, so the key is still pending here.
        self.exchange.step(keys)
        reports = self.exchange.reports(keys)
        return [member for member, report in reports if (report.key_id, report.state) == (key_id, KeyState.PENDING)]

    def obstacle(self, keys: ValidatorKeys, key_id: KeyId) -> Obstacle | None:
        """Return the reason, if any, why a pending key's rotation transaction must not be sent yet."""
        if obstacle := self._absence_obstacle(keys) or self._reported_obstacle(keys):
            return obstacle
        new_key = keys.served.get(key_id)
        sharing = self._sharings.get(key_id)
        if new_key is None:
            dkg_problem = sharing.waiting_for if sharing else None
            return Obstacle(dkg_problem or GeneratingKey(), needs_operator=False)
        if new_key.activation.is_blocked:
            return Obstacle(NewKeyBlocked())
        if not new_key.is_active:
            return _why_degraded(keys.in_use) or Obstacle(NewKeyInactive(), needs_operator=False)
        if obstacle := _why_degraded(new_key):
            return obstacle
        if members_digest(new_key.roster) != members_digest(keys.in_use.roster):
            return Obstacle(NewKeyHasOtherMembers())
        # The key is active, but each member must also have confirmed it in its key table.
        reporting = {member for member, report in self.exchange.reports(keys) if report.key_id == key_id}
        yet_to_report = tuple(other.member for other in keys.member_peers if other.member not in reporting)
        return Obstacle(AwaitingKeyReports(yet_to_report), needs_operator=False) if yet_to_report else None

    # -------------------------------------------------------------------------------------------------------- internals

    def _why_not_create(self, keys: ValidatorKeys) -> Obstacle | None:
        """Return the reason, if any, why the chain's next key must not be created yet."""
        # A peer sends its key tables before its first status.
        if connecting := [other.member for other in keys.member_peers if other.status is None]:
            return Obstacle(MembersConnecting(tuple(connecting)), needs_operator=False)
        if obstacle := self._absence_obstacle(keys) or _why_degraded(keys.in_use):
            return obstacle
        # A member may already have a pending key that is newer than any of ours.
        for member, report in self.exchange.reports(keys):
            if report.state is KeyState.PENDING and number_of(report.key_id) > number_of(keys.newest):
                return self._reported_obstacle(keys) or Obstacle(OtherPendingKey(member))
        return None

    def _absence_obstacle(self, keys: ValidatorKeys) -> Obstacle | None:
        """Return an obstacle unless this replica is a member, and all other members are connected."""
        roster = keys.in_use.roster
        present = {self._others.me, *(other.member for other in keys.member_peers)}
        if roster is None or is_left_out(keys.in_use):
            return Obstacle(NotAMember())
        absent = tuple(member.id for member in roster.members if member.id not in present)
        return Obstacle(MembersNeedKey(absent)) if absent else None

    def _reported_obstacle(self, keys: ValidatorKeys) -> Obstacle | None:
        """Return an obstacle if this replica or another member reports that it could not switch to a new key."""
        problems: list[Problem] = []
        if local := self.exchange.local_problem(keys):
            problems.append(AtReplica(self._others.me, local))
        for other in keys.member_peers:
            text = other.key_table(keys.chain).problem
            if text:
                problems.append(AtReplica(other.member, Verbatim(text)))
        problem = all_of(problems)
        return None if problem is None else Obstacle(problem)


def _majority_has_key(key: OpenKey) -> bool:
    """Return True if a majority of the key's members confirm it, or if it has no members yet."""
    if key.roster is None:
        return True
    others = key.guards.others
    holders = {others.me, *(other.member for other in others if _confirms_key(other, key))}
    confirmations = sum(member.id in holders for member in key.roster.members)
    return confirmations >= majority(len(key.roster.members))


def _confirms_key(other: OtherReplica, key: OpenKey) -> bool:
    """Return True if a peer has a guard for this key, and is not signing with a later key of the chain."""
    # A peer sends its key tables before its first status, so without a status we cannot rule out a later key.
    if other.status is None or key.key_id not in other.guards:
        return False
    signing = [report.key_id for report in other.key_table(key.chain_id).keys if report.state is KeyState.SIGNING]
    return all(number_of(key_id) <= number_of(key.key_id) for key_id in signing)


def _why_degraded(key: OpenKey) -> Obstacle | None:
    """Return an obstacle unless the key passes the CAN SIGN check with every member taking part."""
    view = situation(key)
    problem = why_unable(view) or all_of(absences(view.participants))
    return None if problem is None else Obstacle(problem)


def _check_signing_key(current: OpenKey) -> None:
    """Raise `OperatorError` if the chain's current key cannot be rotated."""
    chain = current.chain_id
    # A chain that is really called `net#2` looks like the second key of `net`, but its votes carry the full name.
    signed_chain = _last_signed_chain(current)
    if signed_chain is not None and signed_chain != chain:
        raise OperatorError(
            f"cannot rotate the key for {current.key_id}: its chain ID ends in a suffix that is reserved for rotated "
            "keys"
        )
    if not current.config.rpc:
        raise OperatorError(
            f"chain {chain} has no `rpc` setting, which the replicas need to find out which key is voting; add a "
            f"node's RPC endpoint to config.toml on every host{Action.APPLY_CONFIG.render()}"
        )


def _last_signed_chain(key: OpenKey) -> str | None:
    """Return the chain ID in the key's last vote, or None if this replica does not have that vote."""
    for vote in (key.signatures.last, key.guard.record):
        if vote is not None and vote.sign_bytes:
            chain_id, _ = chain_and_hrs_of(vote.sign_bytes)
            return chain_id
    return None


def _check_new_key(current: OpenKey, *, shares: bool) -> None:
    """Raise `OperatorError` if the next key cannot be created in the requested form, whole or as `shares`."""
    chain = current.chain_id
    if shares and (reason := KEY_TYPES[current.consensus_key.type_name].why_not_in_shares):
        raise OperatorError(reason)
    if shares and current.config.raw_bytes:
        raise OperatorError(f"{chain} uses raw_bytes, which is not yet supported for a new key generated as shares")
    if not shares and not isinstance(current.consensus_key, WholeKey):
        raise OperatorError(
            f"the key for {chain} is in {current.config.key.store}, which cannot give the other replicas a copy; run "
            "`cmkms key rotate --shares` so that no host holds the whole new key"
        )
