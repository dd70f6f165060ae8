"""The connections to all other replicas: dials, listens, keeps one session for each, and reports failures.

Of two replicas, the one with the smaller id dials. Nothing here decides about signing or elections, and no peer or
unknown caller can harm another session.
"""

from __future__ import annotations

import asyncio
import hashlib
import ipaddress
import random
import ssl
from collections.abc import Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from cmkms.cluster.peers.dialling import OTHER_KEY, connect_tls, explain_dial_error, is_listening, present_certificate
from cmkms.cluster.peers.frames import with_length
from cmkms.cluster.peers.handshake import SessionDeclinedError
from cmkms.cluster.peers.known_peers import known_peers
from cmkms.cluster.peers.link_status import LinkState, PeerJournal, PeerLinkStatus
from cmkms.cluster.peers.links import PeerLink
from cmkms.cluster.peers.listener import Listener
from cmkms.cluster.peers.messages import (
    MAX_MEMBERS,
    Contact,
    Contacts,
    Goodbye,
    Hello,
    Message,
    Status,
    WatermarkUpdate,
    encode,
)
from cmkms.cluster.peers.session import Session
from cmkms.cluster.peers.tls import Credentials
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.common.tcp import listen, loopback_problem
from cmkms.config.model import HostPort, Peer
from cmkms.core.errors import DiskError, OperatorError, PeerError, UnavailableError
from cmkms.keys.identity import Identity
from cmkms.monitoring.unhandled import begin_job
from cmkms.problems import Problem, Verbatim
from cmkms.problems.network import PeerPortUnusable

REDIAL_SECONDS: Final = (0.05, 0.15)
"""Random, and without backoff: a peer that is back must be found immediately."""
CALL_BACK_SECONDS: Final = 1.0
"""How often a member is dialled that should dial this replica: it may have lost its peer list, and sign alone."""
PROBE_AFTER_SECONDS: Final = (0.0, 0.01, 0.04)
"""When a peer's port is checked after its session: a killed process may close its listening socket last."""
LISTEN_AGAIN_SECONDS: Final = 1.0
"""A name or a tunnel may come up later; another process may have the port for a while."""
STOP_SECONDS: Final = 0.15
"""Time for the goodbyes to leave."""


class PeerHandlers(Protocol):
    """What the replica does with events of its peers. Called on the event loop; must return immediately."""

    def hello(self) -> Hello:
        """Make this replica's hello for a new session."""

    def peer_up(self, member: str, identity: bytes, hello: Hello) -> None:
        """A session is open. `identity`: SHA-256 of the public key that TLS has authenticated."""

    def peer_down(self, member: str, why: str) -> None:
        """The session ended. Called exactly once after each `peer_up`."""

    def peer_refused(self, member: str) -> None:
        """The peer's machine refuses the connection: its process has ended."""

    def received(self, member: str, message: Message) -> None:
        """Handle a message, in the order sent; never a Hello. Raises PeerError for an invalid one, which is then
        ignored.
        """

    def status(self) -> Status:
        """Return the status that the others received last: the heartbeat for older releases."""

    def twin(self, member: str, boot: bytes) -> Iterable[Message]:
        """A replaced process of this member connects again, so two processes have its identity.

        Returns messages for it before it is refused; none while it is not certain that both are running.
        """


class PeerNetwork:
    """All peer connections of one replica. All methods except `start` and `stop` are called on the loop and do not
    block.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - one argument for each collaborator
        self,
        me: str,
        identity: Identity,
        peers: tuple[Peer, ...],
        listen: HostPort,
        boot: bytes,
        handlers: PeerHandlers,
        journal: PeerJournal,
        fatal: Callable[[BaseException], None],
        all_typed: Callable[[], bool],
        identity_store: TrustOnFirstUse | None = None,
        removed: frozenset[str] = frozenset(),
    ) -> None:
        """`peers` may include this replica. `boot`: 16 random bytes. `removed`: ids that an operator has removed here.

        `identity_store`: for members without a fingerprint. `all_typed`: whether an operator lists each new machine
        here. Raises OperatorError if a file of `identity_store` is damaged.
        """
        self._me = me
        self._own_key = identity.public_key
        self._address = listen
        self._boot = boot
        self._handlers = handlers
        self.journal = journal
        self._credentials = Credentials(identity, identity_store.authorities if identity_store else ())
        self._own, self._removed, self._all_typed = peers, removed, all_typed
        self._links = {peer.id: PeerLink(peer, dials=me < peer.id) for peer in peers if peer.id != me}
        self._signing: Mapping[str, frozenset[bytes]] = {}
        """The identities of the members of rosters in force, by id."""
        self._identity_store = identity_store
        self._announced = {} if identity_store is None else {"": identity_store.contacts.known}
        """The contacts that each peer has announced, and, by "", those of the last run."""
        self._contacts = Contacts(())
        unpinned = [link for link in self._links.values() if not link.pinned]
        is_open = unpinned or not self._links
        self._trust_on_first_use = identity_store if is_open and identity_store and identity_store.authorities else None
        """None if every peer needs a fingerprint."""
        if identity_store is not None:
            for link in unpinned:
                # Also while the consensus key is in a device, or not loaded yet.
                link.first_use_key = identity_store.known(link.id)
        self._accept_context: ssl.SSLContext | None = None
        self._listener: Listener | None = None
        self._listen_error: Problem | None = None
        """Why this replica does not listen."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._started = self._stopping = False
        # The last message, encoded once for several members.
        self._encoded_message: Message | None = None
        self._encoded_frame = b""
        # Only spreads redials.
        self._random = random.Random()  # noqa: S311
        self.fatal = fatal

    # ------------------------------------------------------------------------------------------- called by the replica

    async def start(self) -> None:
        if not self._links and self._trust_on_first_use is None:
            return  # A single replica without a consensus key cannot authenticate any caller.
        await self._listen()
        if self._listener is None:
            self._spawn(self._keep_trying_to_listen())
        self._started = True
        for link in self._links.values():
            self._dial_forever(link)

    async def stop(self) -> None:
        """Send a Goodbye and close everything, within 0.2 s."""
        self._stopping = True
        # The port first: peers check it when their session ends.
        if self._listener is not None:
            self._listener.close()
        for task in list(self._tasks):
            task.cancel()
        ending = [link.session for link in self._links.values() if link.session is not None]
        for session in ending:
            session.end_with(Goodbye(), "this replica stops")
        waiting = {*self._tasks, *(session.over for session in ending)}
        if waiting:
            await asyncio.wait(waiting, timeout=STOP_SECONDS)
        for session in ending:
            session.abort()

    def set_signers(self, identities: Mapping[str, frozenset[bytes]]) -> None:
        """Connect to these members of rosters, too: the SHA-256 of their identity keys, by id."""
        if identities != self._signing:
            self._signing = identities
            self._refresh_peers()

    def send(self, member: str, message: Message) -> bool:
        """Send a message immediately, in order. Returns False if there is no session."""
        link = self._links.get(member)
        if link is None or link.session is None:
            return False
        if message is not self._encoded_message:
            self._encoded_frame = with_length(encode(message))
            self._encoded_message = message
        return link.session.write(self._encoded_frame)

    def statuses(self) -> tuple[PeerLinkStatus, ...]:
        """Return the state of each connection, in the order of the peer list."""
        now = asyncio.get_running_loop().time()
        return tuple(link.status(now) for link in self._links.values())

    @property
    def older_releases(self) -> list[str]:
        """Connected replicas that announce no contacts: their release connects only to its own peer list."""
        return [link.id for link in self._links.values() if link.session is not None and link.id not in self._announced]

    @property
    def contacts(self) -> tuple[Contact, ...]:
        """This replica, the connected ones, and the offline members whose identity keys are known."""
        return self._contacts.known

    def lines(self) -> dict[str, str]:
        return {link.id: f"{link.id}={link.peer.addr}" for link in self._links.values()}

    @property
    def trouble(self) -> Problem | None:
        """Why the others cannot connect to this replica, if the cause is on this machine."""
        if self._listener is None or self._stopping:  # A request for the status may outlast the socket.
            return self._listen_error
        others = [link.host.known for link in self._links.values()]
        cause = loopback_problem(self._address, self._listener.sock, others)
        return None if cause is None else PeerPortUnusable(cause)

    # ------------------------------------------------------------------------------------------ called by the sessions

    def hello(self) -> Hello:
        return self._handlers.hello()

    def member_with(self, key: bytes) -> str | None:
        """Return the member with this public key; None for a new one that the consensus key has certified.

        Raises PeerError if it is no member.
        """
        for link in self._links.values():
            if link.is_known_by(key):
                return link.id
        if self._trust_on_first_use is not None:
            return None
        raise PeerError(f"the identity {key.hex()} is pinned for no other member of this cluster")

    def admit(self, session: Session, hello: Hello) -> None:
        """Raise SessionDeclinedError if another process, or this one, uses the member's identity."""
        if (link := self._links.get(session.member)) is None:
            raise SessionDeclinedError(f"{session.member} was forgotten: the replica that announced it is disconnected")
        if session.called not in {"", hello.member_id} and not link.is_known_by(session.key):
            raise SessionDeclinedError(_wrong_address(session, hello.member_id))
        current = link.session
        if current is not None and current.key != session.key and not link.is_in_roster(session.key):
            raise SessionDeclinedError(_duplicate_name(link.id, session))
        if hello.boot == self._boot:
            raise SessionDeclinedError(
                f"the identity of {link.id} is this replica's own: its fingerprint in the peer list is wrong"
            )
        if not link.is_superseded(hello.boot):
            return
        why = (
            f"two processes have the identity of {link.id}: the one at {session.address} was replaced and "
            f"is running again. Stop one; never start a copied home"
        )
        self.journal.connection(link.id, LinkState.TWIN, why)
        for message in self._handlers.twin(link.id, hello.boot):
            session.send(message)
        raise SessionDeclinedError(why)

    def established(self, session: Session, hello: Hello) -> None:
        """Replace the member's old session by this one. Raises PeerError if a new identity cannot be stored."""
        link = self._links[session.member]
        if not link.pinned:
            self._bind(link, session.key)
        if link.session is not None:
            link.session.end("superseded by a new connection")
        link.connected(session, hello.boot, hello.release)
        self.journal.connection(link.id, LinkState.CONNECTED, session.address)
        self._handlers.peer_up(link.id, hashlib.sha256(session.key).digest(), hello)
        if not self._broadcast_contacts():
            session.send(self._contacts)

    def received(self, session: Session, message: Message) -> None:
        if not isinstance(message, Contacts):
            self._handlers.received(session.member, message)
        elif message.known != self._announced.get(session.member):
            self._announced[session.member] = message.known
            self._refresh_peers()

    def keep_alive(self, session: Session) -> None:
        # A session that is being established has not replaced the link's session yet. On that one, the last status
        # could be older than an answer sent since, and would look like a rollback.
        if (link := self._links.get(session.member)) is not None and link.session is session:
            self.send(session.member, WatermarkUpdate() if session.accepts_updates else self._handlers.status())

    def ended(self, session: Session) -> None:
        link = self._links.get(session.member or session.called)
        if link is None:
            self.journal.stranger(session.address, session.why)
            return
        if link.session is not session:
            link.turns_away = session.declined or not session.was_established
            self._report_failure(link, LinkState.REFUSED if session.declined else LinkState.UNREACHABLE, session.why)
            return
        link.disconnected(session.why)
        state = LinkState.LEFT if session.departing or self._stopping else LinkState.ENDED
        self.journal.connection(link.id, LinkState.REFUSED if session.declined else state, session.why)
        self._handlers.peer_down(link.id, session.why)
        if not self._stopping:
            self._spawn(self._probe(link))
            if link.id not in self._signing:
                self._announced.pop(link.id, None)
            self._refresh_peers()

    # -------------------------------------------------------------------------------------------------------- contacts

    def _refresh_peers(self, arriving: str = "") -> None:
        """Add links to new peers, and remove those that are neither known nor connected."""
        announcers = sorted(self._announced, key=lambda announcer: announcer not in self._signing)
        # Only a connected replica can announce one that does not sign, which may have been removed since.
        connected = {link.id for link in self._links.values() if link.session is not None} | {arriving} - {""}
        contacts = [
            contact
            for announcer in announcers
            for contact in self._announced[announcer]
            if announcer in connected or contact.id in self._signing
        ]
        peers = known_peers(self._own, self._signing, contacts, self._removed, all_typed=self._all_typed())
        for link in [*self._links.values()]:
            if link.id not in peers and link.session is None:
                del self._links[link.id]
        del peers[self._me]
        for known in peers.values():
            if known.id not in self._links:
                peer = Peer(known.id, known.addrs[0], min(known.keys).hex())
                self._links[known.id] = PeerLink(peer, dials=self._me < known.id)
                self._dial_forever(self._links[known.id])
            self._links[known.id].update(known)
        self._accept_context = None
        self._broadcast_contacts()

    def write_contacts(self) -> None:
        """Store the contacts, if that failed before."""
        if self._identity_store is not None:
            self._identity_store.write_contacts()

    def _broadcast_contacts(self) -> bool:
        """Send all peers the current contacts. Returns False if nothing changed."""
        own = [(peer.id, peer.addr, self._own_key) for peer in self._own if peer.id == self._me]
        others = [
            (link.id, link.peer.addr, key) for link in self._links.values() if (key := link.verified_key) is not None
        ]
        # Members of rosters first, because the list is limited.
        others.sort(key=lambda other: (other[0] not in self._signing, other))
        listed = sorted([*own, *others[: MAX_MEMBERS - len(own)]])
        contacts = Contacts(tuple(Contact(name, addr.host, addr.port, key) for name, addr, key in listed))
        signing = tuple(contact for contact in contacts.known if contact.id in self._signing)
        if self._identity_store is not None and signing and len(signing) == len(self._signing):
            self._identity_store.set_contacts(Contacts(signing))
        if contacts == self._contacts:
            return False
        self._contacts = contacts
        for member in self._links:
            self.send(member, contacts)
        return True

    # ------------------------------------------------------------------------------------------------------- identities

    def identify(self, session: Session, member: str, *, signs: bool = False) -> None:
        """Assign a session's identity to a member. Raises SessionDeclinedError.

        A new identity was certified by the consensus key. `signs`: its hello has an armed guard.
        """
        recognised, session.member = session.member, member
        if not recognised:
            self._identify_new(session, member, signs=signs)
        elif recognised != member:
            raise SessionDeclinedError(_wrong_address(session, recognised))

    def _identify_new(self, session: Session, member: str, *, signs: bool) -> None:
        who = f"the replica at {session.address}"
        if session.key == self._own_key:
            raise SessionDeclinedError(
                f"{who} has the identity of {self._me}: the address is its own, or its home was copied. Then make a "
                f"new home there with `cmkms init`, and copy only the consensus key and config.toml into it"
            )
        if member == self._me:
            raise SessionDeclinedError(f"{who} calls itself {member}, too: give each replica an id of its own")
        if signs and {*self._signing} <= {self._me} and member not in {*self._links, *self._removed}:
            # This replica is new, and has met its first member of the roster, or it signs alone and has lost its peer
            # list.
            port = next(peer.addr.port for peer in self._own if peer.id == self._me)
            self._announced[member] = (Contact(member, session.address, port, session.key),)
            self._refresh_peers(arriving=member)
            return
        link = self._links.get(member)
        if link is None:
            raise SessionDeclinedError(
                f"{who} calls itself {member!r}; {self._me} knows {', '.join(sorted([self._me, *self._links]))}. A new "
                f"machine is let in by `cmkms cluster add LINE` at one that signs"
            )
        if link.pinned:
            raise SessionDeclinedError(
                f"{member} has the identity {session.key.hex()}, and {self._me} has {link.peer.pin} as its fingerprint"
            )
        if link.session is not None:
            raise SessionDeclinedError(_duplicate_name(member, session))
        self._check_binding(link, session.key)

    def _check_binding(self, link: PeerLink, key: bytes) -> None:
        """Raise SessionDeclinedError if another identity is stored for this member without a fingerprint."""
        try:
            stored = None if self._trust_on_first_use is None else self._trust_on_first_use.known(link.id)
        except (OperatorError, DiskError) as error:
            raise SessionDeclinedError(str(error)) from None
        if stored in {None, key} or link.is_in_roster(key):
            return
        raise SessionDeclinedError(
            f"{link.id} has another identity than before. If you made a new home for it, run `cmkms "
            f"identity forget {link.id}` on {self._me}. If not, another person has the consensus key"
        )

    def _bind(self, link: PeerLink, key: bytes) -> None:
        """Store the identity of a member without a fingerprint, before it is used. Raises PeerError."""
        if self._trust_on_first_use is None:
            return
        # Checked again: another session may have been the first since.
        self._check_binding(link, key)
        try:
            self._trust_on_first_use.bind(link.id, key, overwrite=link.is_in_roster(key))
        except DiskError as error:
            raise PeerError(f"{link.id} is not talked to before its identity is stored: {error}") from None
        if link.first_use_key != key:
            link.first_use_key, link.tls_context, self._accept_context = key, None, None

    # --------------------------------------------------------------------------------------------------------- dialling

    def _dial_forever(self, link: PeerLink) -> None:
        if self._started and not self._stopping:
            self._spawn(self._keep_dialling(link) if link.dials else self._keep_calling_back(link))

    async def _keep_dialling(self, link: PeerLink) -> None:
        while self._links.get(link.id) is link:
            try:
                await self._hold_session(link)
            except (OSError, UnicodeError) as error:
                self._unreachable(link, error)
                link.try_next_address()
            except PeerError as error:
                self._report_failure(link, LinkState.UNREACHABLE, str(error))
            await asyncio.sleep(self._random.uniform(*REDIAL_SECONDS))

    async def _keep_calling_back(self, link: PeerLink) -> None:
        """Dial a member of the roster that should dial, and does not."""
        while self._links.get(link.id) is link:
            await asyncio.sleep(CALL_BACK_SECONDS)
            if link.session is None and link.id in self._signing:
                with suppress(OSError, UnicodeError, PeerError):
                    await self._hold_session(link)

    async def _hold_session(self, link: PeerLink) -> None:
        address = str(link.peer.addr)
        session = await connect_tls(
            link, self._dialling_context(link), lambda: Session(self, address, dialled=True, called=link.id)
        )
        try:
            await session.over
        finally:
            session.end("this replica stops")

    def _dialling_context(self, link: PeerLink) -> ssl.SSLContext:
        """Return the TLS context for dialling a peer. Raises PeerError if no key of it is known."""
        if link.tls_context is None:
            keys = link.keys
            certified = self._trust_on_first_use is not None and not link.pinned
            if not keys and not certified:
                raise PeerError(
                    f"{link.id} needs a fingerprint, since no whole consensus key is here: write the "
                    f"line into peer that `cmkms identity show` prints there"
                )
            link.tls_context = self._credentials.dialling(*keys, certified=certified)
        return link.tls_context

    def _unreachable(self, link: PeerLink, error: OSError | UnicodeError) -> None:
        link.turns_away = False
        detail = explain_dial_error(error, link)
        if isinstance(error, ssl.SSLCertVerificationError) and detail != link.detail:
            self._spawn(present_certificate(link, self._credentials))
        self._report_failure(link, LinkState.UNREACHABLE, detail)
        if isinstance(error, ConnectionRefusedError):
            self._handlers.peer_refused(link.id)

    async def _probe(self, link: PeerLink) -> None:
        """Check whether the peer's process has ended."""
        for pause in PROBE_AFTER_SECONDS:
            await asyncio.sleep(pause)
            if link.session is not None:
                return
            if await is_listening(link) is False:
                self._handlers.peer_refused(link.id)
                return

    def _report_failure(self, link: PeerLink, state: LinkState, detail: str) -> None:
        if link.session is None:
            link.detail = detail
        self.journal.connection(link.id, state, detail)

    # -------------------------------------------------------------------------------------------------------- listening

    async def _listen(self) -> None:
        try:
            sock = await listen(self._address)
        except UnavailableError as error:
            self._listen_error = PeerPortUnusable(Verbatim(str(error)))
            self.journal.connection(self._me, LinkState.UNREACHABLE, str(self._listen_error))
            return
        new_session = partial(Session, self, dialled=False)
        self._listener = Listener(sock, self._accepting_context, new_session, self._log_rejected_caller, self.fatal)

    async def _keep_trying_to_listen(self) -> None:
        while self._listener is None:
            await asyncio.sleep(LISTEN_AGAIN_SECONDS)
            await self._listen()

    def _accepting_context(self) -> ssl.SSLContext:
        if self._accept_context is None:
            trusted = (key for link in self._links.values() for key in link.keys)
            self._accept_context = self._credentials.accepting(trusted, certified=self._trust_on_first_use is not None)
        return self._accept_context

    def _log_rejected_caller(self, host: str, why: str | ssl.SSLError) -> None:
        """Log a failed TLS handshake for a member, if only one member has that address; else for a stranger."""
        if isinstance(why, ssl.SSLError):
            why = self._explain_tls_error(why)
            links = [link for link in self._links.values() if host in link.host.known]
            if len(links) == 1 and links[0].session is None and not ipaddress.ip_address(host).is_loopback:
                self._report_failure(links[0], LinkState.UNREACHABLE, f"the caller from {host} is refused: {why}")
                return
        self.journal.stranger(host, why)

    def _explain_tls_error(self, error: ssl.SSLError) -> str:
        if isinstance(error, ssl.SSLCertVerificationError):
            if self._trust_on_first_use is not None:
                return f"it has {OTHER_KEY}"
            return "its certificate proves no identity that is known: another cluster's replica, or a wrong fingerprint"
        if error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
            return "it has no certificate, so it is no replica"
        return f"it does not use TLS 1.3: {error.reason or error}"

    def _spawn(self, job: Coroutine[Any, Any, None]) -> None:
        task = begin_job(job, self.fatal)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def _duplicate_name(member: str, session: Session) -> str:
    return f"two replicas call themselves {member}: stop the one at {session.address}, or give it another id"


def _wrong_address(session: Session, member: str) -> str:
    return f"{member} answers at {session.address}, where the peer list has {session.called}"
