"""The leader side of FROST threshold signing, which piggybacks share requests on its requests to the guards.

The shares are usually complete by the time a majority has accepted, so a signature takes one round trip. Otherwise the
leader retries or asks other replicas. The quorum decides whether a vote may be signed, and each guard decides about its
own share. This module performs no I/O.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.common.timer import Handle, Timer
from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Accepted
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.key import Granted, OnSignature
from cmkms.core.votes.hrs import HRS, NEVER, chain_and_hrs_of
from cmkms.privval.messages import SignRawBytesRequest, SignVoteRequest, raw_sign_bytes
from cmkms.signing.shares.collection import Attempt, CommitmentStock, ShareCollection
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosignRawBytes, Epochs, SignedPrecommit, extension_of
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.signing_key import SigningKey, SignRequest
from cmkms.signing.vote_extensions import wants_extension

OTHERS_AFTER_SECONDS: Final = 0.03
"""How long to wait before asking other replicas. It doubles if the unresponsive replicas were only slow."""
_MAX_WAIT_SECONDS: Final = 0.5
"""Upper bound on the wait before asking other replicas, well below a node's timeout."""
_MAX_IMMEDIATE_ATTEMPTS: Final = 3
"""Maximum number of back-to-back attempts when the responses show that an attempt has failed."""
_RAW_BYTES_SECONDS: Final = 3.0
"""The timeout for signing raw bytes. A node waits 5 s."""
_MAX_STORED: Final = 16
"""Upper bound on cached extension signatures, and on concurrent sessions that do not involve the guards."""
_PER_PRECOMMIT: Final = 2
"""The number of commitments that a precommit with an extension uses."""
_VALIDATE_AFTER_SECONDS: Final = 0.002
"""The delay before validating new commitments, so that the current signature can finish first."""
_FOR_SHARES: Final = 0
"""The request ID of an `Accept` that is sent only to get shares. The quorum does not wait for it."""
_NO_ATTEMPT: Final = 0
"""The attempt number of a request that asks only for new commitments."""


class _SigningSession(Struct, eq=False):
    """Signatures that are produced together: a vote or proposal with any extension, or a single other message."""

    hrs: HRS
    about: Accept | SignedPrecommit | SignRawBytesRequest
    extension: bytes | None
    messages: tuple[bytes, ...]
    collection: ShareCollection | None = None
    request: Cosign | None = None
    """The current request to `members`."""
    members: tuple[str, ...] = ()
    immediate_attempts: int = 0
    """The attempts that were started without waiting, since the timer last fired."""
    retry_seconds: float = 0.0
    """For raw bytes, the time waited so far. Each wait is as long as that, so the interval doubles."""
    timer: Handle | None = None
    """The timer after which other replicas are asked."""
    signatures: tuple[bytes, ...] = ()
    callbacks: list[OnSignature] = field(default_factory=list)
    """Those waiting for the first message's signature. A vote has none until it is granted."""


class SharedKey(SigningKey):
    """Signs for one chain by collecting signature shares from its replicas."""

    def __init__(
        self,
        me: str,
        epochs: Epochs,
        verify: Callable[[bytes, bytes], bool],
        ask: Callable[[str, Cosign], bool],
        order: Callable[[], Iterable[str]],
        timer: Timer,
        blame: Callable[[str], None],
    ) -> None:
        """Create the key.

        `ask` sends a request to any guard, `order` returns the guards fastest first, and `blame` reports a replica that
        sent an invalid share.
        """
        self._epochs = epochs
        self._verify = verify
        self._ask = ask
        self._order = order
        self._timer = timer
        self._blame = blame
        self._stock = CommitmentStock(me)
        self._is_validation_scheduled = False
        self._connected = {me}
        self._asked_for_commitments: set[str] = set()
        self._expected_extensions: dict[HRS, bytes] = {}
        self._extension_signatures: dict[bytes, bytes] = {}
        self._sessions: dict[bytes, _SigningSession] = {}
        """The sessions in progress, by their first message."""
        self._attempts: dict[int, tuple[_SigningSession, ShareCollection, Attempt]] = {}
        self._attempt_number = 0
        self._retry_after_seconds = OTHERS_AFTER_SECONDS

    # --------------------------------------------------------------------------------------------- called by the signer

    def expect(self, hrs: HRS, request: SignRequest) -> None:
        if isinstance(request, SignVoteRequest) and wants_extension(request):
            self._expected_extensions[hrs] = request.vote.extension

    def sign(self, granted: Granted, on_signature: OnSignature) -> None:
        # The session started when the guards were asked, and ends together with the vote.
        if (session := self._sessions.get(granted.sign_bytes)) is not None:
            session.callbacks.append(on_signature)
            self._finish(session)

    def sign_extension(
        self, request: SignVoteRequest, granted: bytes, signature: bytes, on_signature: OnSignature
    ) -> None:
        """Sign a precommit's extension, unless its signature was already produced together with the precommit's."""
        extension = request.vote.extension
        message = extension_of(granted, extension)
        if message is None:
            raise BrokenInvariantError("only a precommit for a block can have an extension")
        if message in self._extension_signatures:
            on_signature(self._extension_signatures[message])
            return
        session = self._sessions.get(message)
        if session is None:
            # The precommit's signature proves to the other replicas that its extension may be signed.
            _, hrs = chain_and_hrs_of(granted)
            precommit = SignedPrecommit(self._epochs.key_id, granted, signature)
            session = self._begin(_SigningSession(hrs, precommit, extension, messages=(message,)))
        session.callbacks.append(on_signature)
        self._request_shares(session)

    def sign_raw_bytes(self, request: SignRawBytesRequest, on_signature: OnSignature) -> None:
        """Sign raw bytes. This replica collects the shares itself, even if it is not the leader."""
        message = raw_sign_bytes(request)
        session = self._sessions.get(message)
        if session is None:
            session = self._begin(_SigningSession(hrs=NEVER, about=request, extension=None, messages=(message,)))
        session.callbacks.append(on_signature)
        self._request_shares(session)

    def forget(self, hrs: HRS) -> None:
        self._expected_extensions.pop(hrs, None)
        for session in tuple(self._sessions.values()):
            if session.hrs == hrs and isinstance(session.about, Accept):
                self._end(session)

    # -------------------------------------------------------------------------------- between the quorum and the guards

    def with_share_request(self, member: str, message: Accept | Peek) -> Accept | Peek | Cosign:
        """Return the message to send to a guard for a quorum request, adding a request for shares if needed."""
        epoch = self._epochs.for_signing
        if isinstance(message, Accept):
            session = self._sessions.get(message.sign_bytes) or self._begin(self._session_for(message))
            if session.request is None:
                self._start_attempt(session)
            if session.request is not None and member in session.members:
                return replace(session.request, about=message)
        # This guard is not asked for a share, but the message is still a chance to restock its commitments.
        if epoch is not None and self._needs_commitments(member, epoch):
            self._asked_for_commitments.add(member)
            return Cosign(_NO_ATTEMPT, epoch.number, signatories=(), extension=None, about=message)
        return message

    def handle_response(self, member: str, answer: Cosigned) -> Answered | Peeked | None:
        """Process a guard's shares and commitments, and return the response that is meant for the quorum."""
        self._asked_for_commitments.discard(member)
        self._stock.add(member, answer.commitments)
        if answer.commitments and not self._is_validation_scheduled:
            self._is_validation_scheduled = True
            self._timer(_VALIDATE_AFTER_SECONDS, self._validate_stock)
        if answer.attempt in self._attempts:
            self._add_shares(member, answer)
        elif answer.commitments:
            # The new commitments may let us start the sessions that have had too few so far.
            stalled_sessions = [session for session in self._sessions.values() if session.request is None]
            for session in stalled_sessions:
                self._request_shares(session)
        guard_response = answer.answer
        if guard_response is None or guard_response.rpc == _FOR_SHARES:
            return None  # The quorum did not send this request.
        return guard_response

    def _add_shares(self, member: str, answer: Cosigned) -> None:
        """Add a replica's shares to their attempt, and then retry or deliver the signatures as needed."""
        session, collection, attempt = self._attempts[answer.attempt]
        guard_response = answer.answer
        is_accepted = isinstance(guard_response, Answered) and isinstance(guard_response.decision, Accepted)
        guard_allows = guard_response is None or is_accepted  # Extensions and raw bytes do not involve the guard.
        # A replica's configuration may forbid raw bytes, so a response without shares is normal for them.
        expects_shares = guard_allows and not isinstance(session.about, SignRawBytesRequest)
        if expects_shares and not answer.shares:
            # The replica must have lost its nonces, so the rest of its commitments are useless too.
            self._stock.forget(member)
        faulty_members = collection.add_shares(attempt, member, answer.shares)
        for faulty_member in faulty_members:
            self._blame(faulty_member)
        if collection.signatures and not session.signatures:
            session.signatures = collection.signatures
            self._adapt_timeout(session, answer.attempt)
        if attempt.failed and guard_allows:
            self._request_shares(session)
        self._finish(session)

    def peer_up(self, member: str) -> None:
        self._connected.add(member)
        self._asked_for_commitments.discard(member)
        unfinished_sessions = [session for session in self._sessions.values() if not session.signatures]
        for session in unfinished_sessions:
            self._request_shares(session)

    def peer_down(self, member: str) -> None:
        """Discard a disconnected replica's commitments, and ask other replicas in its place."""
        self._connected.discard(member)
        self._stock.end_session(member)
        self._asked_for_commitments.discard(member)
        for session, _, attempt in tuple(self._attempts.values()):
            if member in attempt.silent and not attempt.failed:
                attempt.failed = True
                self._request_shares(session)

    # -------------------------------------------------------------------------------------------------------- internals

    def _validate_stock(self) -> None:
        self._is_validation_scheduled = False
        self._stock.validate_ahead()

    def _session_for(self, accept: Accept) -> _SigningSession:
        """Create the session that signs a vote or proposal, together with any extension that the node has sent."""
        _, hrs = chain_and_hrs_of(accept.sign_bytes)
        extension = self._expected_extensions.get(hrs)
        extension_bytes = None if extension is None else extension_of(accept.sign_bytes, extension)
        about = replace(accept, rpc=_FOR_SHARES)
        if extension_bytes is None:
            return _SigningSession(hrs, about, extension=None, messages=(accept.sign_bytes,))
        return _SigningSession(hrs, about, extension, messages=(accept.sign_bytes, extension_bytes))

    def _begin(self, session: _SigningSession) -> _SigningSession:
        """Register a session and start its timer."""
        self._sessions[session.messages[0]] = session
        self._start_timer(session)
        # A vote's session ends together with the vote. Nothing else limits the other sessions, so evict the oldest.
        non_vote_sessions = [other for other in self._sessions.values() if not isinstance(other.about, Accept)]
        if len(non_vote_sessions) > _MAX_STORED:
            self._end(non_vote_sessions[0])
        return session

    def _end(self, session: _SigningSession) -> None:
        self._sessions.pop(session.messages[0], None)
        if session.timer is not None:
            session.timer.cancel()
        attempt_numbers = [number for number, (owner, _, _) in self._attempts.items() if owner is session]
        for number in attempt_numbers:
            del self._attempts[number]

    def _finish(self, session: _SigningSession) -> None:
        """Deliver the signatures once they are complete and the vote has been granted."""
        if not session.signatures or not session.callbacks:
            return
        self._end(session)
        if session.extension is not None:  # The extension is the last message. Keep its signature for `sign_extension`.
            self._extension_signatures[session.messages[-1]] = session.signatures[-1]
            if len(self._extension_signatures) > _MAX_STORED:
                oldest = next(iter(self._extension_signatures))
                del self._extension_signatures[oldest]
        for on_signature in session.callbacks:
            on_signature(session.signatures[0])

    def _start_attempt(self, session: _SigningSession) -> bool:
        """Start an attempt and return True, unless too few replicas are ready or a running one would be no slower."""
        epoch = self._epochs.for_signing
        if epoch is None:
            return False
        if session.collection is None or session.collection.epoch.number != epoch.number:
            session.collection = ShareCollection(
                epoch, session.messages, self._stock, self._verify, self._epochs.roster
            )
        attempt = session.collection.start_attempt(self._order())
        if attempt is None:
            return False
        self._attempt_number += 1
        self._attempts[self._attempt_number] = session, session.collection, attempt
        session.members = attempt.members
        request_type = CosignRawBytes if isinstance(session.about, SignRawBytesRequest) else Cosign
        session.request = request_type(
            self._attempt_number, epoch.number, attempt.signatories, session.extension, session.about
        )
        return True

    def _request_shares(self, session: _SigningSession) -> None:
        """Request shares directly, without piggybacking on a quorum request."""
        if session.signatures:
            return
        self._start_timer(session)
        if session.immediate_attempts == _MAX_IMMEDIATE_ATTEMPTS:
            return  # The timer will reset the count and try again.
        session.immediate_attempts += 1
        if self._start_attempt(session) and session.request is not None:
            for member in session.members:
                self._ask(member, session.request)
            return
        # No attempt could start, perhaps because we have too few commitments.
        if (epoch := self._epochs.for_signing) is not None:
            self._request_commitments(session, epoch)

    def _request_commitments(self, session: _SigningSession, epoch: Epoch) -> None:
        """Ask for new commitments from every replica of which we have too few."""
        about = session.about
        request_type = Cosign
        if isinstance(about, SignRawBytesRequest):
            request_type = CosignRawBytes
            about = replace(about, raw_bytes=b"")  # Nothing is signed yet, so there is no need to send the bytes.
        request = request_type(_NO_ATTEMPT, epoch.number, signatories=(), extension=None, about=about)
        low_on_stock = [member for member in self._order() if self._needs_commitments(member, epoch)]
        reached = {member for member in low_on_stock if self._ask(member, request)}
        self._asked_for_commitments |= reached

    def _needs_commitments(self, member: str, epoch: Epoch) -> bool:
        """Return True if we need to ask this replica for new commitments."""
        if member not in self._connected or member not in epoch.holders:
            return False
        return member not in self._asked_for_commitments and not self._stock.has(member, _PER_PRECOMMIT)

    def _start_timer(self, session: _SigningSession) -> None:
        if session.timer is None:
            delay = max(self._retry_after_seconds, session.retry_seconds)
            session.timer = self._timer(delay, partial(self._replace_silent, session))

    def _replace_silent(self, session: _SigningSession) -> None:
        """Handle a session's timeout by asking other replicas in place of the silent ones."""
        session.timer = None
        session.immediate_attempts = 0
        if isinstance(session.about, SignRawBytesRequest):
            # The other replicas may simply not allow or support raw bytes. That is no reason to switch the epoch that
            # votes use, so only retry, at growing intervals.
            session.retry_seconds += max(self._retry_after_seconds, session.retry_seconds)
            if session.retry_seconds >= _RAW_BYTES_SECONDS:
                self._end(session)
            else:
                self._request_shares(session)
            return
        # The replicas that report the current epoch are not signing with it, so try another if there is one.
        epoch = self._epochs.for_signing
        if epoch is not None and session.request is not None and session.request.epoch == epoch.number:
            self._epochs.doubt(epoch.number)
        self._request_shares(session)

    def _adapt_timeout(self, session: _SigningSession, successful_attempt: int) -> None:
        """Wait longer before replacing silent replicas if the attempt that succeeded was not the latest one."""
        # In that case its replicas were merely slow, and we gave up on them too soon.
        if session.request is not None and session.request.attempt != successful_attempt:
            self._retry_after_seconds = min(2 * self._retry_after_seconds, _MAX_WAIT_SECONDS)
