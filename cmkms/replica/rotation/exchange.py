"""Synchronize keys between members during a key rotation, by exchanging key tables and the keys themselves.

1. A new key is pushed to the members until its guards are activated. It has never signed, so any one member may do
   this.
2. A replica that is missing an activated key, after a restore or on a new host, fetches it once a majority of the other
   members report it. Until then it serves no node, because it might give the node the wrong key. If the replica
   uses a signing store, it also looks for the key there, because `key move` leaves the members with no copy to send.
3. Whole keys are sent only to members, as authenticated by mTLS. Fetching a whole key also requires a signature from
   another of the chain's keys, so a stolen disk is useless without its passphrase or key store credential.
4. A single member's report is enough to discard a pending key, because that only stops the key from being offered.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.cluster.peers.messages import MAX_GUARDS, KeyReport, KeyRequest, KeyTable, NewKey
from cmkms.common.allowance import Allowance
from cmkms.common.reports import KeyState
from cmkms.config.rotated_keys import RotatedKey
from cmkms.core.errors import CmkmsError
from cmkms.core.guard.status import GuardPhase
from cmkms.core.key import Unsignable
from cmkms.core.votes.names import ChainId, KeyId, number_of
from cmkms.keys.consensus import KeyInShares, KeyInStore, signing_function_of
from cmkms.keys.file import encode_key, parse_key
from cmkms.keys.types import ED25519, WholeKey, signed_by
from cmkms.problems import Problem, text_of
from cmkms.problems.keys import (
    ConcurrentKey,
    EndedAtMember,
    KeySuperseded,
    MembersChanged,
    RpcMissing,
    RpcNotCurrent,
    RpcUnusable,
)
from cmkms.replica.ports import LATEST_BLOCKS, KeyHome, Send
from cmkms.replica.rotation.retirement import Retirement
from cmkms.replica.rotation.validator_keys import MAX_LIVE_KEYS, ValidatorKeys
from cmkms.signing.shares.sharing import Sharing

_RECEIVED_KEY_SOURCE: Final = Path("the key of another replica")
"""Stands in for a file name in the errors of `parse_key`."""
_REQUEST_DOMAIN: Final = b"\0cmkms key request v1"
"""Domain separation tag. Sign-bytes start with their length, so a leading zero byte can never be a vote."""
_ENDED: Final = {KeyState.RETIRED, KeyState.DELETED}


class KeyExchange:
    """One replica's side of the key exchange."""

    def __init__(
        self,
        home: KeyHome,
        retirement: Retirement,
        sharings: Mapping[KeyId, Sharing],
        others: OtherReplicas,
        send: Send,
    ) -> None:
        self._home = home
        self._retirement = retirement
        self._sharings = sharings
        self._others = others
        self._send = send
        self._sent_tables: dict[ChainId, KeyTable] = {}
        """The table last sent to the peers for each chain."""
        self._fetch_allowance = Allowance(burst=2 * MAX_LIVE_KEYS, per_second=2)
        """Limits each chain's fetches, which use the key store.

        Discarded keys are counted separately, because a single member can report any number of them.
        """

    # --------------------------------------------------------------------------------------------------- member reports

    def reports(self, keys: ValidatorKeys) -> Iterator[tuple[str, KeyReport]]:
        """Yield a `(member, report)` pair for each key that a member reports for this chain."""
        for other in keys.member_peers:
            reported = other.key_table(keys.chain).keys
            # A member that lists a key twice must count only once.
            by_key = {report.key_id: report for report in reported if _is_valid(report, keys.chain)}
            for report in by_key.values():
                yield other.member, report

    def newest_number(self, keys: ValidatorKeys) -> int:
        """Return the highest key number that this replica, or a majority of the other members, has reached."""
        newest_by_member = Counter[str]()
        for member, report in self.reports(keys):
            newest_by_member[member] = max(newest_by_member[member], number_of(report.key_id))
        own_newest = number_of(keys.newest)
        highest_first = sorted(newest_by_member.values(), reverse=True)
        if len(highest_first) < keys.peer_majority:
            return own_newest
        reached_by_majority = highest_first[keys.peer_majority - 1]
        return max(own_newest, reached_by_majority)

    def missing_keys(self, keys: ValidatorKeys) -> list[KeyReport]:
        """Return the activated keys that the members have but this replica cannot sign with."""
        active = [report for _, report in self.reports(keys) if report.is_active and report.state not in _ENDED]
        report_counts = Counter((report.key_id, report.pub_key, report.in_shares) for report in active)
        # A key normally needs matching reports from a majority. After a restore, however, most of the members that we
        # remember may be gone. One report of a signing key is then enough, if our own RPC endpoint shows that our
        # current key has left the validator set.
        on_chain = keys.in_use.on_chain.newest_report
        has_our_key_left_set = on_chain is not None and on_chain.is_outside
        confirmed: dict[KeyId, KeyReport] = {}
        for report in active:
            has_majority = report_counts[report.key_id, report.pub_key, report.in_shares] >= keys.peer_majority
            is_backed_by_rpc = has_our_key_left_set and report.state is KeyState.SIGNING
            if has_majority or is_backed_by_rpc:
                confirmed[report.key_id] = report
        return [report for report in confirmed.values() if _is_missing(keys, report)]

    def _keys_to_fetch(self, keys: ValidatorKeys) -> list[KeyReport]:
        """Return the missing keys and the members' discarded keys that this replica has not loaded, latest first.

        One member's report is enough for a discarded key, because such a key is never offered. This matters when a
        cluster grows so much that most of its members are new.
        """
        discarded = (report for _, report in self.reports(keys) if report.state is KeyState.DISCARDED)
        reports = self.missing_keys(keys)
        reports += [report for report in discarded if report.is_active and _is_missing(keys, report)]
        by_key: dict[KeyId, KeyReport] = {}
        for report in reports:
            by_key.setdefault(report.key_id, report)  # A confirmed report comes first, and takes precedence.
        return [report for report in reversed(by_key.values()) if report.key_id not in keys.served]

    # ---------------------------------------------------------------------------------------------------- local changes

    def step(self, keys: ValidatorKeys) -> None:
        """Act on the members' reports, and publish any local changes."""
        self._adopt_id(keys)
        self._discard_obsolete_keys(keys)
        if keys.has_room_for_key:
            self._fetch_keys(keys)
        if keys.pending is not None:
            self._send_pending_key(keys, keys.pending)
        self._publish(self._build_table(keys))

    def _discard_obsolete_keys(self, keys: ValidatorKeys) -> None:
        # A key that a membership change has invalidated is already `DISCARDED`, but has yet to be stored as such.
        for key_id in keys.in_state(KeyState.PENDING, KeyState.DISCARDED):
            if keys.entry(key_id).is_discarded:
                continue
            if reason := self._why_discarded(keys, key_id):
                self._home.discard(key_id, reason)

    def _fetch_keys(self, keys: ValidatorKeys) -> None:
        for report in self._keys_to_fetch(keys):
            # Discarded keys have their own rate limit, so that a member cannot use them to crowd out a missing key.
            is_discarded = report.state is KeyState.DISCARDED
            if self._fetch_allowance.take((keys.chain, is_discarded), self._others.clock()):
                self._fetch(keys, report)

    def withdraw(self, chain: ChainId) -> None:
        """Tell the peers that this replica no longer serves a chain."""
        if chain in self._sent_tables:
            self._publish(KeyTable(chain))

    def _adopt_id(self, keys: ValidatorKeys) -> None:
        """Rename a new replica's only key to the key ID under which the members use it.

        The operator gives only the chain ID, so the key is `testnet-1` here even if the members call it `testnet-1#2`.
        """
        own_key = keys.in_use
        is_new_replica = own_key.guard.phase is GuardPhase.UNBOUND and not own_key.guard.joins
        if len(keys.served) > 1 or not is_new_replica:
            return
        for other in self._others:
            for report in other.key_table(keys.chain).keys:
                is_same_key = report.is_active and report.pub_key == own_key.pub_key
                is_new_id = report.chain_id == keys.chain and report.key_id not in keys.states
                if is_same_key and is_new_id:
                    self._home.rename(own_key.loaded, report.key_id)
                    return

    def _why_discarded(self, keys: ValidatorKeys, key_id: KeyId) -> Problem | None:
        """Return the reason, if any, why a key that has not signed yet must be discarded."""
        if key_id in keys.stale:
            return MembersChanged()
        if key_id != keys.newest:
            return KeySuperseded()
        own_key = keys.served.get(key_id)
        for member, report in self.reports(keys):
            if report.key_id != key_id:
                continue
            if report.state is KeyState.DISCARDED or report.state in _ENDED:
                return EndedAtMember(report.state, member)
            # Another key under the same ID means that two rotations ran at once. An empty public key only means that
            # the member has not loaded the key yet.
            if own_key is not None and report.pub_key not in {b"", own_key.pub_key}:
                return ConcurrentKey(member)
        return None

    def _send_pending_key(self, keys: ValidatorKeys, key_id: KeyId) -> None:
        """Send a pending key to the members that lack it or, if it is to be generated as shares, only its ID."""
        key = keys.served.get(key_id)
        if key is None:
            sharing = self._sharings.get(key_id)
            if sharing is not None and not sharing.key:  # There is no public key yet, so the DKG has still to run.
                for other in keys.member_peers:
                    self._send(other.member, NewKey(key_id))
                    # The peer has ignored our share messages for this unknown key ID, so we send them again.
                    sharing.peer_up(other.member, other.identity)
        elif not key.is_active and isinstance(key.consensus_key, WholeKey):
            for other in keys.member_peers:
                # A member opens a guard for each key that it has, so one without a guard still needs the key.
                if key_id not in other.guards:
                    self._send(other.member, NewKey(key_id, key=encode_key(key.consensus_key)))

    def _fetch(self, keys: ValidatorKeys, report: KeyReport) -> None:
        """Obtain a key that the members report. For a key in shares, only its public key is stored at this point."""
        key_id = report.key_id
        current_key = keys.in_use
        if report.in_shares:
            self._home.add(key_id, KeyInShares(report.pub_key), _entry_for(keys, report))
            return

        # If our current key is in a signing store, the missing one may be there too. Once that lookup has failed, we
        # stop repeating it, so that the next write can store a whole key that a member sends.
        if current_key.config.key.is_in_signing_store and not self._home.problem(keys.chain):
            self._home.add(key_id, KeyInStore(report.pub_key), _entry_for(keys, report))

        # Ask the members for the whole key, and prove that we are entitled to it by signing with the current key.
        def send_request(proof: bytes | Unsignable) -> None:
            if isinstance(proof, bytes):
                for other in keys.member_peers:
                    self._send(other.member, KeyRequest(key_id, proof))

        if current_key.sharing is None:
            sign = signing_function_of(current_key.consensus_key)
            sign(_request_text(current_key.guards.own.identity, key_id), send_request)
        else:
            send_request(proof=b"")  # A share cannot sign a proof by itself; see `answer_request`.

    def _build_table(self, keys: ValidatorKeys) -> KeyTable:
        """Describe a chain's keys to the peers. A retired or deleted key is left out unless it is the newest."""
        reports: list[KeyReport] = []
        for key_id, state in keys.states.items():
            key = keys.served.get(key_id)
            if key is not None:
                # A replaced key is served for a few more heights, but is already reported as retired.
                reported_state = KeyState.RETIRED if self._retirement.is_replaced(key_id) else state
                in_shares = key.sharing is not None
                reports.append(
                    KeyReport(key_id, reported_state, key.pub_key, in_shares=in_shares, is_active=key.is_active)
                )
            elif state not in _ENDED or key_id == keys.newest:
                reports.append(KeyReport(key_id, state))
        retired_at = max(keys.entry(key_id).last_height for key_id in keys.states)
        return KeyTable(keys.chain, tuple(reports), text_of(self.local_problem(keys)), retired_at)

    def local_problem(self, keys: ValidatorKeys) -> Problem | None:
        """Return the reason, if any, why this replica could not switch to a new key."""
        if problem := self._home.problem(keys.chain):
            return problem
        pending = None if keys.pending is None else keys.served.get(keys.pending)
        if pending is None:
            return None
        if not pending.config.rpc:
            return RpcMissing()
        report = pending.on_chain.newest_report
        if report is None or not report.is_current:
            pending.rpc.ask(LATEST_BLOCKS)  # The next call can then use a fresh report.
            return RpcNotCurrent() if report is None else RpcUnusable(report.trouble)
        return None

    def _publish(self, table: KeyTable) -> None:
        if self._sent_tables.get(table.chain_id) != table:
            self._sent_tables[table.chain_id] = table
            for other in self._others:
                self._send(other.member, table)

    # --------------------------------------------------------------------------------------------------------- messages

    def peer_up(self, member: str) -> None:
        for table in self._sent_tables.values():
            self._send(member, table)

    @staticmethod
    def store_table(other: OtherReplica, table: KeyTable) -> None:
        """Store a peer's key table. The number of tables is capped, because a peer can invent chains."""
        if table.chain_id in other.key_tables or len(other.key_tables) <= MAX_GUARDS:
            other.key_tables[table.chain_id] = table

    def receive_key(self, keys: ValidatorKeys, other: OtherReplica, message: NewKey) -> None:
        """Store a key that this replica requested, or a member's new key."""
        key_id = message.key_id
        if other not in keys.member_peers:
            return
        if key_id in keys.served or not keys.has_room_for_key:
            return
        try:
            key = parse_key(message.key, _RECEIVED_KEY_SOURCE) if message.key else None
        except CmkmsError:
            return

        # A key that we have requested must be the one that the members report.
        requested = next((report for report in self._keys_to_fetch(keys) if report.key_id == key_id), None)
        if requested is not None:
            is_requested_key = key is not None and key.pub_key == requested.pub_key
            if is_requested_key and not requested.in_shares:
                self._home.add(key_id, key, _entry_for(keys, requested))
            return

        # Any other key starts a rotation. If `key` is None, it is to be generated as shares.
        if key is not None and keys.in_use.sharing is not None:
            return  # A key in shares must not be succeeded by a whole key, because the sender would know all of it.
        is_next_key = number_of(keys.newest) < number_of(key_id) <= self.newest_number(keys) + 1
        if is_next_key:
            self._home.add(key_id, key, keys.new_entry())

    def answer_request(self, keys: ValidatorKeys, other: OtherReplica, request: KeyRequest) -> None:
        """Send a whole key to the member that requests it, if it proves that it has another key of the chain."""
        key = keys.served.get(request.key_id)
        if other not in keys.member_peers:
            return
        if key is None or not isinstance(key.consensus_key, WholeKey):
            return
        # If the current key is split into shares, no replica can produce a proof, so hand out a whole key as long as it
        # has never signed.
        is_unused = keys.states[key.key_id] is not KeyState.SIGNING and not keys.last_vote_heights[key.key_id]
        is_current_key_whole = keys.in_use.sharing is None
        needs_proof = is_current_key_whole or not is_unused
        if needs_proof and not _is_proven(keys, _request_text(other.identity, request.key_id), request.proof):
            return
        self._send(other.member, NewKey(request.key_id, key=encode_key(key.consensus_key)))


def _is_valid(report: KeyReport, chain: ChainId) -> bool:
    """Return True if an honest replica could have sent this report."""
    if report.chain_id != chain:
        return False
    if not report.is_active:
        return True
    if report.in_shares:
        return len(report.pub_key) == ED25519.pub_key_bytes
    return bool(report.pub_key)


def _is_missing(keys: ValidatorKeys, report: KeyReport) -> bool:
    """Return True if this replica should be able to sign with a reported key, but cannot."""
    if (key := keys.served.get(report.key_id)) is not None:
        return not key.is_active
    entry = keys.entry(report.key_id)
    if not entry.has_ended:
        return True
    # We normally do not want a key back once it has ended. The exception is a discarded key that was deleted here, but
    # whose rotation transaction reached the chain after all, so that the members now sign with it.
    was_deleted_unused = entry.is_deleted and not entry.last_height
    return was_deleted_unused and report.state is KeyState.SIGNING


def _entry_for(keys: ValidatorKeys, report: KeyReport) -> RotatedKey:
    """Return the `keys.json` entry that gives a fetched key the state that a member reports."""
    if report.state is KeyState.PENDING:
        return keys.new_entry()
    return RotatedKey(is_discarded=report.state is KeyState.DISCARDED)


def _request_text(identity: bytes, key_id: KeyId) -> bytes:
    return _REQUEST_DOMAIN + identity + key_id.encode()


def _is_proven(keys: ValidatorKeys, text: bytes, proof: bytes) -> bool:
    """Return True if `proof` is a signature by any of the chain's past or present keys."""
    for key_id in keys.states:
        with suppress(ValueError):  # The public key may be missing from `keys.json`, or malformed.
            served_key = keys.served.get(key_id)
            pub_key = bytes.fromhex(keys.entry(key_id).pub_key) if served_key is None else served_key.pub_key
            if signed_by(pub_key, text, proof):
                return True
    return False
