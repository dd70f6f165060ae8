"""The node connection of a replica, which passes the node's requests to the local signer."""

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import RejectedBecause, SignEvent, SignResult
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.roster import MAX_ROSTER_MEMBERS, Roster
from cmkms.core.key import Unsignable
from cmkms.core.votes.names import ChainId
from cmkms.keys.consensus import ConsensusKey
from cmkms.monitoring.events import RawBytesEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.unhandled import begin_job
from cmkms.nodes.connection import Connector, NodeConnection
from cmkms.nodes.connection_errors import ConnectionProblem, ConnectionProblemKind
from cmkms.nodes.key_choice import KeyChoice, KeyStanding, named_key
from cmkms.nodes.known_relays import KnownRelays
from cmkms.nodes.node_progress import NodeProgress
from cmkms.nodes.reply import ERROR_CODE, describe_wrong_chain, encode_answer, sign_event
from cmkms.nodes.response_limit import response_limit
from cmkms.nodes.rpc_observer import unpack
from cmkms.nodes.validator_sets import KeyQuery, ValidatorSets
from cmkms.privval.errors import RequestKind
from cmkms.privval.member_report import MemberReport, NamedIdentity, encode_member_report
from cmkms.privval.memberships import KeyMembership
from cmkms.privval.messages import (
    COMMON_RESPONSE_BYTES,
    PingRequest,
    PubKeyRequest,
    Request,
    SignProposalRequest,
    SignRawBytesRequest,
    SignVoteRequest,
    encode_error_response,
    encode_ping_response,
    encode_pub_key_response,
    encode_signed_raw_bytes_response,
    with_held_seconds,
)
from cmkms.problems.network import OldMembership
from cmkms.signing.answers import UNSIGNABLE, Answer
from cmkms.signing.pending_votes import PendingRequest
from cmkms.signing.raw_bytes import RawBytes, RawBytesRefusedError
from cmkms.signing.signer import Signer

_REPEAT_REPORT_SECONDS: Final = 0.9
"""How soon to repeat an unchanged report of the members, which a relay forgets when its list changes."""


class RequestObserver(Protocol):
    """Receives an event for every finished request."""

    def signed(self, event: SignEvent) -> None:
        """Record a sign request that was either answered or abandoned by its node."""

    def held_seconds(self, event: SignEvent) -> float:
        """Return how much of the node's wait for a request that has just ended was deliberate."""

    def raw_bytes(self, event: RawBytesEvent) -> None:
        """Record a raw bytes request that was either answered or abandoned by its node."""


class SigningContext(Struct, frozen=True):
    """One of the validator's keys and the components that sign with it."""

    observer: RequestObserver
    key: ConsensusKey
    signer: Signer
    raw_bytes: RawBytes
    on_chain_state: Callable[[str, ChainObservation], None]
    """Receives the chain state from the node behind a relay."""
    standing: Callable[[], KeyStanding]
    roster: Callable[[], Roster | None]
    node_versions: Callable[[], Collection[str]]
    """Returns the CometBFT versions that the validator's own nodes have reported, if any of them is in `rpc`."""


class ChainKeys:
    """A validator's keys on one chain, oldest first."""

    def __init__(self, log: Log, *keys: SigningContext) -> None:
        self._log = log
        self._last_offered: dict[str, str] = {}
        """The key that each node was last given, remembered across reconnects."""
        self._rpcs: Sequence[str] = ()
        self.all = keys
        self.validators = ValidatorSets(())

    def use(self, keys: Iterable[SigningContext], rpcs: Sequence[str]) -> None:
        """Switch to these keys. `rpcs` are the endpoints used to determine which key is in the validator set."""
        self.all = tuple(keys)
        if rpcs != self._rpcs:
            self.validators.close()
            self._rpcs = rpcs
            self.validators = ValidatorSets(rpcs)

    @property
    def memberships(self) -> list[KeyMembership]:
        """The membership of each active key, newest key first, under each chain ID that a request may specify."""
        return [
            KeyMembership(chain_id, bytes.fromhex(signing.key.address), roster.number, roster.needed)
            for signing in reversed(self.all)
            if (roster := signing.roster()) is not None
            for chain_id in sorted(signing.signer.chain_ids)
        ]

    @property
    def current_rosters(self) -> list[Roster]:
        """The rosters of the active keys, oldest key first. A key that is on its way out may have missed a change."""
        rosters = []
        for signing in self.all:
            standing = signing.standing()
            if (roster := signing.roster()) is not None and not (standing.is_replaced or standing.is_foreign):
                rosters.append(roster)
        return rosters

    def outdated_by(self, newer: Sequence[KeyMembership]) -> OldMembership | None:
        """Return the problem if one of these keys has yet to reach a membership that a relay requires."""
        required = {(entry.chain_id, entry.address): entry.number for entry in newer}
        for own in self.memberships:
            number = required.get((own.chain_id, own.address), 0)
            if own.number < number:
                return OldMembership(own.number, number)
        return None

    def log_if_outdated(self, chain_id: ChainId, relay: str, newer: Sequence[KeyMembership]) -> None:
        if problem := self.outdated_by(newer):
            self._log.error(str(problem), chain=chain_id, relay=relay)

    def log_if_changed(self, chain_id: ChainId, node: str, address: str) -> None:
        """Log the key that a node is given, unless it is unchanged or the only one."""
        previous_address = self._last_offered.get(node, "")
        self._last_offered[node] = address
        is_first_offer_of_only_key = not previous_address and len(self.all) <= 1
        if previous_address != address and not is_first_offer_of_only_key:
            self._log.info(
                "offering a key to the node", chain=chain_id, node=node, address=address, before=previous_address
            )


class ConnectionContext(Connector, frozen=True):
    """The settings for a replica's connections to one node. They start out serving `chain_id`."""

    served: Mapping[ChainId, ChainKeys]
    """The chains that this replica currently serves at the node's address."""
    listed: Callable[[], Collection[ChainId]]
    """Returns the chains that are configured for that address."""
    replica_id: str
    known_relays: KnownRelays

    @property
    def relay_entry(self) -> str:
        return f"{self.replica_id}#{super().relay_entry}"

    def connect(self, address: ValidatorAddress) -> NodeConnection:
        return SignerEndpoint(address, self)


class SignerEndpoint(NodeConnection):
    """A node connection that is served by the local signer.

    During a key rotation the validator has two keys. A vote specifies which key to use, and other requests use the key
    that the node last received or voted with.
    """

    def __init__(self, address: ValidatorAddress, context: ConnectionContext) -> None:
        super().__init__(address, context)
        self.chain_id = context.chain_id
        """The chain that the node is running, as far as its requests have shown."""
        self._context = context
        self._keys = context.served[context.chain_id]
        self._key_choice = KeyChoice()
        self._current_key = self._keys.all[0]
        """The key that signs the pending request."""
        self._progress = NodeProgress()
        self._lookup_seconds = 0.0
        """How long the latest request has waited for the validator set."""
        self.newer_memberships: tuple[KeyMembership, ...] = ()
        """The memberships that this replica must reach to be used, according to the relay's latest ping."""
        self._last_report: MemberReport | None = None
        self._reported_at = 0.0

    def is_waiting_for(self, signer: Signer) -> bool:
        return isinstance(self._pending, PendingRequest) and self._current_key.signer is signer

    def report_members(self) -> None:
        """Tell a relay that follows the membership who the members are, unless it has just been told the same."""
        if not self.relay_list:
            return
        served = [keys for _, keys in sorted(self._context.served.items())]
        # While a replica is being replaced, two keys can have different identities under its name. The first one wins.
        identities: dict[str, bytes] = {}
        for member in (*roster.members for keys in served for roster in keys.current_rosters):
            if member.identity not in identities.values():
                identities.setdefault(member.id, member.identity)
        members = frozenset(NamedIdentity(name, identity) for name, identity in identities.items())
        report = MemberReport(members, tuple(*keys.memberships for keys in served))
        now = self._loop.time()
        is_due = report != self._last_report or now >= self._reported_at + _REPEAT_REPORT_SECONDS
        if 0 < len(members) <= MAX_ROSTER_MEMBERS and is_due:
            self._last_report = report
            self._reported_at = now
            self._write(self._session.reply(encode_member_report(report)))

    def _check_remote_id(self, remote_id: str) -> None:
        super()._check_remote_id(remote_id)
        if objection := self._context.known_relays.objection(self.address, remote_id):
            self._end(ConnectionProblem.of(ConnectionProblemKind.WRONG_ID, objection))

    def _set_connected(self) -> None:
        if self.relay and self.address.scheme is Scheme.TCP:
            self._context.known_relays.remember(self.address, self.remote_id)
        super()._set_connected()

    def _serve(self, request: Request) -> None:
        """Select the chain and the key for a node's request, and then answer it or pass it to that key's signer."""
        if not isinstance(request, PingRequest):
            is_connection_open = self._select_chain(ChainId(request.chain_id))
            if not is_connection_open:
                return
        self._progress.follow(request)
        self._lookup_seconds = 0.0
        if named_address := named_key(request):
            self._key_choice.address = named_address.hex().upper()
        self._current_key = self._key_of(self._key_choice.address)
        match request:
            case SignVoteRequest():
                self._submit(request)
            case SignProposalRequest():
                self._with_node_key(request, partial(self._submit, request))
            case SignRawBytesRequest():
                self._with_node_key(request, partial(self._sign_raw_bytes, request))
            case PubKeyRequest(chain_id=chain_id, unvoted=0) if named_address:
                # A relay has seen this address in a vote and needs exactly that key, so there is nothing to choose.
                self._send_pub_key(chain_id)
            case PubKeyRequest(chain_id=chain_id):
                self._choose_key(request, lambda: self._send_pub_key(chain_id))

    def _select_chain(self, chain_id: ChainId) -> bool:
        """Switch to the chain that a request names, if this replica serves it at the node's address.

        If the chain is configured but not served at the moment, close the connection and return False. The node then
        tries another replica, whereas it would treat a refusal as final.
        """
        if chain_id == self.chain_id:
            return True
        if chain_id in self._context.served:
            self.chain_id = chain_id
            self._keys = self._context.served[chain_id]
            self._key_choice = KeyChoice()
            self._progress = NodeProgress()
        elif chain_id in self._context.listed():
            reason = f"the node is running chain {chain_id}, which this replica cannot serve at the moment"
            self._end(ConnectionProblem(ConnectionProblemKind.CLOSED, reason))
            return False
        return True  # For an unknown chain, the request goes on to be refused.

    def _with_node_key(self, request: SignProposalRequest | SignRawBytesRequest, proceed: Callable[[], None]) -> None:
        """Call `proceed` once the node's key is known, for a request that does not name it."""
        if self._key_choice.address:
            proceed()
        else:  # The node got its key from another replica, or there is only one.
            self._choose_key(request, proceed)

    def _key_of(self, address: str) -> SigningContext:
        """Return the key with this address, or the oldest key if none matches."""
        keys = self._keys.all
        if len(keys) == 1:
            return keys[0]
        return next((signing for signing in keys if signing.key.address == address), keys[0])

    def _submit(self, request: SignVoteRequest | SignProposalRequest) -> None:
        self._update_complaint(request.chain_id)
        send_answer = partial(self._send_answer, request)
        pending = PendingRequest(request, send_answer, self._close_because_cut_off, node_id=self.node_id)
        self._pending = pending
        self._current_key.signer.submit(pending)

    def _choose_key(
        self, request: PubKeyRequest | SignProposalRequest | SignRawBytesRequest, proceed: Callable[[], None]
    ) -> None:
        """Select the node's key and then call `proceed`. With several keys, this first looks up the validator set."""
        if len(self._keys.all) == 1 or request.chain_id != self.chain_id:
            self._key_choice.address = ""  # There is nothing to choose, and an empty address selects the first key.
            proceed()
            return

        async def look_up_and_proceed() -> None:
            last_vote_height = max((signing.standing().height for signing in self._keys.all), default=0)
            addresses = {signing.key.address for signing in self._keys.all}
            chain_ids = self._current_key.signer.chain_ids
            query = KeyQuery(addresses, chain_ids, self._progress.height, not_before=last_vote_height)
            validators = await self._keys.validators.find(query, self._caller.fatal)
            if self._pending is request:  # Otherwise, the node has disconnected.
                self._lookup_seconds = time.perf_counter() - self._asked_at
                standings = [signing.standing() for signing in self._keys.all]
                self._key_choice.choose(standings, validators, self._progress)
                self._current_key = self._key_of(self._key_choice.address)
                self._pending = None
                proceed()
                self._handle_queued()

        self._pending = request
        self._key_lookup = begin_job(look_up_and_proceed(), self._caller.fatal)

    def _handle_chain_state(self, packed: bytes) -> None:
        """Pass the chain state that a relay sent to every key of that chain."""
        reported = unpack(packed)
        if reported is None:
            return
        # A relay's first ping carries its last stored report, which may be many blocks old.
        if not self.requests:
            reported = replace(reported, is_lagging=True)
        for keys in self._context.served.values():
            for signing in keys.all:
                if reported.chain_id in signing.signer.chain_ids:
                    signing.on_chain_state(self._name, reported)

    def _answer_ping(self, ping: PingRequest) -> bytes:
        """Report our memberships to a relay, and note whether it is turning us away. A node gets an empty response."""
        if not ping.relay:
            return encode_ping_response()
        self.report_members()
        served = self._context.served
        if ping.newer != self.newer_memberships:
            self.newer_memberships = ping.newer
            for chain_id, keys in served.items():
                keys.log_if_outdated(chain_id, self._name, ping.newer)
        return encode_ping_response([*keys.memberships for keys in served.values()])

    def _drop_pending(self) -> None:
        pending = self._pending
        self._pending = None
        if isinstance(pending, SignRawBytesRequest):
            reason = "not signed in time; with key shares, raw_bytes must be configured identically on every replica"
            self._report_raw_bytes(pending, SignResult.ABANDONED, reason)
        elif isinstance(pending, PendingRequest):
            self._current_key.signer.withdraw(pending)
            self._current_key.observer.signed(self._sign_event(pending, None))

    def _close_because_cut_off(self) -> None:
        self._end(
            ConnectionProblem(
                ConnectionProblemKind.CUT_OFF,
                "partitioned from the other replicas",
                "; disconnecting so that one of them can serve the node",
            )
        )

    def _update_complaint(self, chain_id: str) -> None:
        """Note whether the node asks for our chain. Votes count too, as a node that has the key may not request it."""
        is_ours = chain_id in self._current_key.signer.chain_ids
        self.complaint = "" if is_ours else describe_wrong_chain(chain_id, self.chain_id)

    def _send_pub_key(self, chain_id: str) -> None:
        self._update_complaint(chain_id)
        if self.complaint:
            self._report_refusal(RejectedBecause.UNKNOWN_CHAIN.value, self.complaint)
            answer = encode_error_response(
                RequestKind.PUB_KEY, ERROR_CODE, "this connection signs for a different chain"
            )
        else:
            answer = encode_pub_key_response(self._current_key.key.type_name, self._current_key.key.pub_key)
            self._keys.log_if_changed(self.chain_id, self._name, self._current_key.key.address)
        self._send_message(with_held_seconds(answer, self._lookup_seconds) if self.relay else answer)

    def _send_answer(self, request: SignVoteRequest | SignProposalRequest, answer: Answer) -> None:
        pending = self._pending
        if not isinstance(pending, PendingRequest) or pending.request is not request:
            raise BrokenInvariantError("received an answer to a request that is not pending")
        if self.relay:
            event = self._sign_event(pending, answer)
            self._answer_pending(self._encode_for_relay(pending, answer, event))
        else:
            self._answer_pending(self._encode(pending, answer))
            event = self._sign_event(pending, answer)
        # The loop sends the response before it runs this callback, so the node never waits for logging.
        self._loop.call_soon(self._current_key.observer.signed, event)
        self._handle_queued()

    def _encode(self, pending: PendingRequest, answer: Answer) -> bytes:
        request = pending.request
        limit = COMMON_RESPONSE_BYTES
        if isinstance(request, SignVoteRequest) and request.vote.extension:
            limit = response_limit(self.address.scheme, self._current_key.node_versions())
        return encode_answer(request, pending.sign_bytes, answer, limit)

    def _encode_for_relay(self, pending: PendingRequest, answer: Answer, event: SignEvent) -> bytes:
        """Encode a response with any deliberate wait, and without the extension, which the relay adds for its node."""
        response = encode_answer(pending.request, pending.sign_bytes, answer, limit=0)
        held_seconds = self._current_key.observer.held_seconds(event)
        local_seconds = self._lookup_seconds + pending.held_seconds
        if not held_seconds and not local_seconds:
            return response
        return with_held_seconds(response, max(held_seconds, local_seconds))

    def _sign_raw_bytes(self, request: SignRawBytesRequest) -> None:
        """Sign raw bytes, and respond once the signature is ready. With key shares or a device, that happens later."""

        def refuse(reason: str) -> None:
            self._answer_pending(encode_error_response(RequestKind.SIGN_RAW_BYTES, ERROR_CODE, reason))
            self._report_raw_bytes(request, SignResult.REFUSED, reason)

        def send(signature: bytes | Unsignable) -> None:
            if self._pending is not request:
                return  # the node has disconnected
            if isinstance(signature, Unsignable):
                refuse(UNSIGNABLE.description)
            else:
                self._answer_pending(encode_signed_raw_bytes_response(signature))
                self._report_raw_bytes(request, SignResult.SIGNED)
            self._handle_queued()

        self._pending = request
        try:
            self._current_key.raw_bytes.sign(request, send)
        except RawBytesRefusedError as error:
            refuse(str(error))

    def _report_raw_bytes(self, request: SignRawBytesRequest, result: SignResult, detail: str = "") -> None:
        seconds = time.perf_counter() - self._asked_at
        # The node chooses this ID, so report it only if it is one of the configured ones.
        unique_id = request.unique_id if request.unique_id in self._current_key.raw_bytes.ids else ""
        event = RawBytesEvent(self.chain_id, unique_id, len(request.raw_bytes), self._name, result, detail, seconds)
        self._loop.call_soon(self._current_key.observer.raw_bytes, event)

    def _sign_event(self, pending: PendingRequest, answer: Answer | None) -> SignEvent:
        seconds = time.perf_counter() - self._asked_at
        return sign_event(pending.request, answer, self.chain_id, self._name, seconds)
