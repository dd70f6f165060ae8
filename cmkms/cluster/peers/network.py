"""The peer mesh: dial and listen for all other replicas, keep one session with each, and report failures.

In each pair of replicas, the one with the lower ID dials. Nothing here makes signing or election decisions, and no peer
or unknown caller can disrupt another session.
"""

import asyncio
import hashlib
import ipaddress
import random
import ssl
import time
from collections.abc import Callable, Container, Coroutine, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn, Protocol

from cmkms.cluster.peers.dialing import OTHER_KEY, connect_tls, explain_dial_error, is_port_closed, present_certificate
from cmkms.cluster.peers.frames import with_length
from cmkms.cluster.peers.handshake import SessionDeclinedError
from cmkms.cluster.peers.journal import LinkState, PeerJournal, PeerLinkStatus
from cmkms.cluster.peers.known_peers import known_peers
from cmkms.cluster.peers.links import PeerLink
from cmkms.cluster.peers.listener import Listener
from cmkms.cluster.peers.messages import (
    MAX_MEMBERS,
    Contact,
    Contacts,
    Goodbye,
    Hello,
    Message,
    encode,
)
from cmkms.cluster.peers.session import Session
from cmkms.cluster.peers.tls import TlsCredentials
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.cluster.peers.turns import Turns
from cmkms.common.allowance import Allowance
from cmkms.common.dns import last_known
from cmkms.common.tcp import listen, loopback_problem
from cmkms.config.model import HostPort, Peer
from cmkms.core.errors import DiskError, OperatorError, PeerError, UnavailableError
from cmkms.keys.identity import Identity
from cmkms.monitoring.unhandled import begin_job
from cmkms.problems import Problem, Verbatim
from cmkms.problems.network import PeerPortUnusable

REDIAL_SECONDS: Final = (0.05, 0.15)
"""The range of the random redial delay. There is no backoff, because a returning peer must be found immediately."""
CALL_BACK_SECONDS: Final = 1.0
"""How often to dial a member that should be dialing us. It may have lost its peer list and be running standalone."""
PROBE_AFTER_SECONDS: Final = (0.0, 0.01, 0.04)
"""The delays between port probes after a session ends. A killed process may close its listening socket last."""
LISTEN_AGAIN_SECONDS: Final = 1.0
"""How often to retry listening. A DNS name or tunnel may come up later, or another process may free the port."""
RECONNECT_SECONDS: Final = 5.0
"""How long a new peer list waits for one peer to reconnect before it is shown to the next."""
SETTLE_SECONDS: Final = 0.2
"""How long a new session takes to carry a heartbeat and its acknowledgment, apart from the round trip."""
STOP_SECONDS: Final = 0.15
"""How long to wait at shutdown for the goodbyes to be sent."""

_PREVIOUS_RUN: Final = ""
"""Stands in for the announcer of the contacts that were loaded from disk. No replica has an empty ID."""


class PeerHandlers(Protocol):
    """The replica's handlers for peer events. They are called on the event loop and must not block."""

    def hello(self) -> Hello:
        """Return this replica's hello for a new session."""

    def peer_up(self, member: str, identity: bytes, hello: Hello) -> None:
        """Handle a new session. `identity` is the SHA-256 of the public key that TLS authenticated."""

    def peer_down(self, member: str, reason: str) -> None:
        """Handle the end of a session. Called exactly once for each `peer_up`."""

    def peer_refused(self, member: str) -> None:
        """Handle a refused connection, which means that the peer's process has exited."""

    def received(self, member: str, message: Message) -> None:
        """Handle any message except `Hello`, in the order sent. Raise `PeerError` to discard an invalid message."""

    def twin(self, member: str, boot: bytes) -> Iterable[Message]:
        """Handle the reconnection of a replaced process, which suggests a duplicate of this member.

        Returns the messages to send before rejecting it, or no messages until both processes are known to be running.
        """


class PeerNetwork:
    """All of a replica's peer connections.

    Apart from `start`, `stop` and `set_peers`, all methods are called on the event loop and do not block.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - one argument per collaborator
        self,
        me: str,
        identity: Identity,
        peers: tuple[Peer, ...],
        listen: HostPort,
        boot: bytes,
        handlers: PeerHandlers,
        journal: PeerJournal,
        fatal: Callable[[BaseException], None],
        must_list_new_hosts: Callable[[], bool],
        identity_store: TrustOnFirstUse | None = None,
        removed: frozenset[str] = frozenset(),
    ) -> None:
        """Create the network without opening any connections.

        `peers` may include this replica. `boot` is 16 random bytes that identify the process. `must_list_new_hosts`
        returns whether an operator must list every new host here. `identity_store` handles members without a
        fingerprint, and `removed` holds the IDs that an operator has removed here.

        Raises:
            OperatorError: If a file in `identity_store` is corrupt.
        """
        self._me = me
        self._identity = identity
        self._own_key = identity.public_key
        self._address = listen
        self._boot = boot
        self._handlers = handlers
        self.journal = journal
        self.patience = 0.0
        """See `SessionOwner.patience`."""
        self._credentials = TlsCredentials(identity, identity_store.authorities if identity_store else ())
        self._peer_list = peers
        self._removed = removed
        self._must_list_new_hosts = must_list_new_hosts
        self._links = {peer.id: PeerLink(peer, dials=me < peer.id) for peer in peers if peer.id != me}
        self._roster_members: Mapping[str, frozenset[bytes]] = {}
        """The identities of the current rosters' members, by ID."""
        self._identity_store = identity_store
        self._announced_contacts: dict[str, tuple[Contact, ...]] = {}
        """The contacts announced by each peer, and those from the previous run under `_PREVIOUS_RUN`."""
        if identity_store is not None:
            self._announced_contacts[_PREVIOUS_RUN] = identity_store.contacts.known
        self._deferred_contacts: dict[str, Contacts] = {}
        """Each peer's latest announcement, while it is waiting for `_announcement_allowance`."""
        self._announcement_allowance = Allowance(burst=2 * MAX_MEMBERS, per_second=1)
        """Limits changes to a peer's contacts, each of which may be written to disk and have new addresses dialed."""
        self._turns: dict[str | None, Turns] = {}
        self._contacts = Contacts(())
        self._trust_on_first_use: TrustOnFirstUse | None = None
        """The TOFU store, or None if every peer needs a fingerprint."""
        self._load_first_use_keys()
        self._accept_context: ssl.SSLContext | None = None
        self._listener: Listener | None = None
        self._listen_error: Problem | None = None
        """The reason this replica is not listening."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._started = False
        self._stopping = False
        # Cache the last message, so that a broadcast is encoded only once.
        self._encoded_message: Message | None = None
        self._encoded_frame = b""
        # Used only to add jitter to redials.
        self._random = random.Random()  # noqa: S311
        self.fatal = fatal

    # -------------------------------------------------------------------------------------------- called by the replica

    async def start(self) -> None:
        """Start listening for peers and dialing them."""
        if not self._links and self._trust_on_first_use is None:
            return  # There are no peers, and without a consensus key, no caller could be authenticated either.
        await self._listen()
        self._spawn(self._keep_listening())
        self._started = True
        for link in self._links.values():
            self._dial_forever(link)

    async def stop(self) -> None:
        """Send a `Goodbye` to every peer and close all connections, within 0.2 s."""
        self._stopping = True
        # Close the port first, because peers probe it as soon as their session ends.
        if self._listener is not None:
            self._listener.close()
        for task in list(self._tasks):
            task.cancel()
        sessions = self.sessions.values()
        for session in sessions:
            session.end_with(Goodbye(), "this replica is shutting down")
        unfinished = {*self._tasks, *(session.over for session in sessions)}
        if unfinished:
            await asyncio.wait(unfinished, timeout=STOP_SECONDS)
        for session in sessions:
            session.abort()

    async def set_peers(
        self, peers: tuple[Peer, ...], removed: frozenset[str], authorities: tuple[Identity, ...]
    ) -> None:
        """Switch to another peer list and certificate authorities, and restart the sessions that need a new handshake.

        The authorities are updated too, because a host that joins after a key rotation has only the current consensus
        key. Sessions are restarted one at a time, to keep a majority connected.
        """
        self._peer_list = peers
        self._removed = removed
        for peer in peers:
            if peer.id not in {self._me, *self._links}:
                self._add_link(peer)
        known_ids = self._refresh_peers()
        self.set_authorities(authorities)
        connected = [(link, link.session) for link in self._links.values() if link.session is not None]
        for link, session in connected:
            is_still_known = link.id in known_ids and link.is_known_by(session.key)
            # Until a key is active, the peers must compare their lists, which they do in the handshake.
            if not self._roster_members or not is_still_known:
                await self._restart_session(link, session)

    async def _restart_session(self, link: PeerLink, session: Session) -> None:
        """End a session, and give its peer time to reconnect if it is a roster member."""
        session.end("the peer list has changed")
        deadline = self.clock() + RECONNECT_SECONDS
        shortest_redial_seconds = REDIAL_SECONDS[0]
        while link.session is None and link.is_in_roster(session.key) and self.clock() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(shortest_redial_seconds)
        # Let the new session carry a heartbeat and its acknowledgment before the caller ends the next one.
        await asyncio.sleep(SETTLE_SECONDS + (session.round_trip or 0.0))

    def set_authorities(self, authorities: tuple[Identity, ...]) -> None:
        """Use these CAs for future handshakes."""
        if self._identity_store is not None:
            self._credentials = TlsCredentials(self._identity, authorities)
            self._identity_store.authorities = authorities
        self._accept_context = None
        self._load_first_use_keys()

    def set_signers(self, identities: Mapping[str, frozenset[bytes]]) -> None:
        """Also connect to these roster members. `identities` maps each ID to the SHA-256 of its identity keys."""
        if identities != self._roster_members:
            self._roster_members = identities
            self._refresh_peers()

    def send(self, member: str, message: Message) -> bool:
        """Send a message immediately, preserving order. Return False if there is no session."""
        link = self._links.get(member)
        if link is None or link.session is None:
            return False
        if message is not self._encoded_message:
            self._encoded_frame = with_length(encode(message))
            self._encoded_message = message
        return link.session.write(self._encoded_frame)

    def statuses(self) -> tuple[PeerLinkStatus, ...]:
        """Return the status of each connection, in peer list order."""
        now = asyncio.get_running_loop().time()
        return tuple(link.status(now) for link in self._links.values())

    @property
    def sessions(self) -> dict[str, Session]:
        return {link.id: link.session for link in self._links.values() if link.session is not None}

    @property
    def awaits_contacts(self) -> bool:
        """Whether a peer has only just connected, and has yet to announce its contacts."""
        return any(member not in self._announced_contacts for member in self.sessions)

    @property
    def contacts(self) -> tuple[Contact, ...]:
        """The contacts of this replica, its connected peers and any offline members whose identity keys are known."""
        return self._contacts.known

    def lines(self) -> dict[str, str]:
        """Return each peer's entry as it would appear in a peer list, without its fingerprint."""
        return {link.id: f"{link.id}={link.peer.addr}" for link in self._links.values()}

    @property
    def trouble(self) -> Problem | None:
        """The local problem, if any, that keeps peers from connecting to this replica."""
        if self._listener is None or self._stopping:  # a status request may outlive the socket
            return self._listen_error
        peer_addresses = [last_known(link.peer.addr.host) for link in self._links.values()]
        cause = loopback_problem(self._address, self._listener.sock, peer_addresses)
        return None if cause is None else PeerPortUnusable(cause)

    # ------------------------------------------------------------------------------------------- called by the sessions

    clock = staticmethod(time.perf_counter)

    def hello(self) -> Hello:
        return self._handlers.hello()

    def turns_of(self, member: str) -> Turns:
        account = self._account_of(member)
        if account not in self._turns:
            self._turns[account] = Turns(self.clock)
        return self._turns[account]

    def _account_of(self, member: str) -> str | None:
        """Return the ID that a peer's work is charged to.

        Replicas that are neither in a roster nor in the peer list all share the account None, since a peer could
        otherwise invent IDs to multiply its allowance.
        """
        is_known = member in self._roster_members or any(peer.id == member for peer in self._peer_list)
        return member if is_known else None

    def member_with(self, key: bytes) -> str | None:
        """Return the member with this public key, or None for a new identity that the consensus key has certified.

        Raises `PeerError` if the key cannot belong to a member.
        """
        for link in self._links.values():
            if link.is_known_by(key):
                return link.id
        if self._trust_on_first_use is not None:
            return None
        raise PeerError(f"the identity {key.hex()} does not match the fingerprint of any other member of this cluster")

    def admit(self, session: Session, hello: Hello) -> None:
        """Raise `PeerError` if a new session conflicts with the peer list, another session or another process."""
        link = self._links.get(session.member)
        if link is None:
            raise SessionDeclinedError(
                f"{session.member} is no longer known, because the replica that announced it has disconnected"
            )
        dialed_another_member = session.dialed_member not in {"", hello.member_id}  # It is empty if the peer dialed us.
        if dialed_another_member and not link.is_known_by(session.key):
            raise SessionDeclinedError(_wrong_address(session, hello.member_id))
        has_other_identity = link.session is not None and link.session.key != session.key
        if has_other_identity and not link.is_in_roster(session.key):
            raise SessionDeclinedError(_duplicate_name(link.id, session))
        if hello.boot == self._boot:
            raise SessionDeclinedError(
                f"{link.id} has this replica's own identity; its fingerprint in the peer list is wrong"
            )
        if link.is_simultaneous_dial(session) and link.is_current(hello.boot):
            # Both sides dialed at once, and both must keep the connection in the usual direction. If each kept a
            # different one, both would close, and on a slow link the redials would cross again.
            raise PeerError(f"{link.id} is already connected")
        if link.is_superseded(hello.boot):
            self._reject_duplicate_process(link, session, hello)

    def _reject_duplicate_process(self, link: PeerLink, session: Session, hello: Hello) -> NoReturn:
        """Decline a process that reconnects after a newer one with the same identity has replaced it."""
        reason = (
            f"two processes have the identity of {link.id}: the one at {session.address} was replaced but is running "
            "again; stop one of them, and never start a copy of a home directory"
        )
        self.journal.connection(link.id, LinkState.TWIN, reason)
        for message in self._handlers.twin(link.id, hello.boot):
            session.send(message)
        raise SessionDeclinedError(reason)

    def established(self, session: Session, hello: Hello) -> None:
        """Register the member's session, replacing any other.

        Raises `PeerError` if a new identity cannot be stored.
        """
        link = self._links[session.member]
        if not link.pinned:
            self._bind(link, session.key)
        if link.session is not None:
            link.session.end("superseded by a new connection")
        link.connected(session, hello.boot, hello.release)
        self.journal.connection(link.id, LinkState.CONNECTED, session.address)
        self._handlers.peer_up(link.id, hashlib.sha256(session.key).digest(), hello)
        was_broadcast = self._broadcast_contacts()
        if not was_broadcast:  # The contacts are unchanged, but the new peer has yet to receive them.
            session.send(self._contacts)

    def received(self, session: Session, message: Message) -> None:
        """Pass a message to the replica, except for announced contacts, which are handled here at a limited rate."""
        if isinstance(message, Contacts):
            self._deferred_contacts[session.member] = message
            self._apply_contacts(session.member)
        else:
            self._handlers.received(session.member, message)

    def ended(self, session: Session) -> None:
        """Report a session's end, whether its peer was unknown, connected through it, or still trying to connect."""
        link = self._links.get(session.member or session.dialed_member)
        if link is None:
            self.journal.stranger(session.address, session.end_reason)
        elif link.session is session:
            self._session_lost(link, session)
        else:
            self._attempt_failed(link, session)

    def _attempt_failed(self, link: PeerLink, session: Session) -> None:
        """Report the end of a connection that is not the link's current session."""
        if link.is_simultaneous_dial(session) and not session.declined:
            return  # Both sides dialed, and the other connection was kept.
        # A peer that completes the TLS handshake but hangs up before its hello does not recognize this replica.
        link.rejects_us = session.declined or not session.was_established
        state = LinkState.REFUSED if session.declined else LinkState.UNREACHABLE
        self._report_failure(link, state, session.end_reason)

    def _session_lost(self, link: PeerLink, session: Session) -> None:
        """Report the end of a link's current session, and check whether the peer's process has exited."""
        link.disconnected(session.end_reason)
        self._deferred_contacts.pop(link.id, None)
        if session.declined:
            state = LinkState.REFUSED
        elif session.has_said_goodbye or self._stopping:
            state = LinkState.LEFT
        else:
            state = LinkState.ENDED
        self.journal.connection(link.id, state, session.end_reason)
        self._handlers.peer_down(link.id, session.end_reason)
        if not self._stopping:
            self._spawn(self._probe(link))
            if link.id not in self._roster_members:
                self._announced_contacts.pop(link.id, None)
            self._refresh_peers()

    # --------------------------------------------------------------------------------------------------------- contacts

    def _credible_contacts(self, arriving: str) -> list[Contact]:
        """Return the announced contacts that count, starting with those from roster members.

        `arriving` names a peer that counts as connected although it is still in its handshake, or is empty.
        """
        member_announcers = [peer for peer in self._announced_contacts if peer in self._roster_members]
        other_announcers = [peer for peer in self._announced_contacts if peer not in self._roster_members]
        connected = set(self.sessions)
        if arriving:
            connected.add(arriving)
        credible = []
        for announcer in member_announcers + other_announcers:
            for contact in self._announced_contacts[announcer]:
                # A disconnected peer's announcement may be stale, and name a host that has since been removed. It
                # therefore counts only for roster members.
                if announcer in connected or contact.id in self._roster_members:
                    credible.append(contact)  # noqa: PERF401
        return credible

    def _add_link(self, peer: Peer) -> None:
        self._links[peer.id] = PeerLink(peer, dials=self._me < peer.id)
        self._dial_forever(self._links[peer.id])

    def _refresh_peers(self, arriving: str = "") -> Container[str]:
        """Add links to new peers, remove those that are neither known nor connected, and return the known IDs.

        `arriving` names a peer that is still in its handshake, but whose announcements already count.
        """
        contacts = self._credible_contacts(arriving)
        peers = known_peers(
            self._peer_list,
            self._roster_members,
            contacts,
            self._removed,
            must_list_new_hosts=self._must_list_new_hosts(),
        )
        for link in [*self._links.values()]:
            if link.id not in peers and link.session is None:
                del self._links[link.id]
        del peers[self._me]
        for peer in peers.values():
            if peer.id not in self._links:
                # The link starts with any one address and key, and `update` then supplies the rest.
                self._add_link(Peer(peer.id, peer.addrs[0], pin=min(peer.keys).hex()))
            self._links[peer.id].update(peer)
        self._accept_context = None  # The trusted keys may have changed, so it must be rebuilt.
        self._broadcast_contacts()
        return peers.keys()

    def _apply_contacts(self, member: str) -> None:
        """Apply a peer's latest announcement, or leave it deferred if the peer has changed its contacts too often."""
        contacts = self._deferred_contacts[member].known
        if contacts == self._announced_contacts.get(member):
            del self._deferred_contacts[member]
        elif self._announcement_allowance.take(self._account_of(member), self.clock()):
            del self._deferred_contacts[member]
            self._announced_contacts[member] = contacts
            self._refresh_peers()

    def settle_contacts(self) -> None:
        """Apply the deferred announcements, and retry storing the contacts if a write failed. Call once a second."""
        for member in [*self._deferred_contacts]:
            self._apply_contacts(member)
        if self._identity_store is not None:
            self._identity_store.write_contacts()

    def _current_contacts(self) -> Contacts:
        """Return the contacts of this replica and of the peers whose keys are verified, sorted by ID."""
        own = [_contact_of(peer, self._own_key) for peer in self._peer_list if peer.id == self._me]
        others = []
        for link in self._links.values():
            key = link.verified_key
            if key is not None:
                others.append(_contact_of(link.peer, key))
        # The message has room for `MAX_MEMBERS` contacts. Sort roster members first, so that they are never cut.
        others.sort(key=lambda contact: (contact.id not in self._roster_members, contact.id))
        listed = own + others[: MAX_MEMBERS - len(own)]
        return Contacts(tuple(sorted(listed, key=lambda contact: contact.id)))

    def _broadcast_contacts(self) -> bool:
        """Store the members' contacts, and send all contacts to all peers. Return False if they have not changed."""
        contacts = self._current_contacts()
        member_contacts = tuple(contact for contact in contacts.known if contact.id in self._roster_members)
        has_every_member = bool(member_contacts) and len(member_contacts) == len(self._roster_members)
        if self._identity_store is not None and has_every_member:
            self._identity_store.set_contacts(Contacts(member_contacts))
        if contacts == self._contacts:
            return False
        self._contacts = contacts
        for member in self._links:
            self.send(member, contacts)
        return True

    # ------------------------------------------------------------------------------------------------------- identities

    def _load_first_use_keys(self) -> None:
        """Decide whether peers may be trusted on first use, and load the keys that were stored for them earlier."""
        store = self._identity_store
        listed_peers = [peer for peer in self._peer_list if peer.id != self._me]
        admits_unpinned = not listed_peers or any(peer.pin is None for peer in listed_peers)
        has_authority = store is not None and bool(store.authorities)
        self._trust_on_first_use = store if admits_unpinned and has_authority else None
        for link in self._links.values():
            # Load the stored key even if the consensus key is in a device or has not been loaded yet.
            if store is None or link.pinned:
                link.first_use_key = None
            else:
                link.first_use_key = store.known(link.id)
            link.tls_context = None

    def identify(self, session: Session, member: str, *, signs: bool = False) -> None:
        """Associate a session with the member that we dialed or that its hello names, or raise `SessionDeclinedError`.

        `signs` is True if the peer's hello reports an active guard.
        """
        recognized_as = session.member  # The member whose key the peer presented, or empty for an unknown key.
        session.member = member
        if not recognized_as:
            self._identify_new_key(session, member, signs=signs)
        elif recognized_as != member:
            raise SessionDeclinedError(_wrong_address(session, recognized_as))

    def _identify_new_key(self, session: Session, member: str, *, signs: bool) -> None:
        """Raise `SessionDeclinedError` unless a new identity, certified by the consensus key, may be `member`'s."""
        caller = f"the replica at {session.address}"
        if session.key == self._own_key:
            raise SessionDeclinedError(
                f"{caller} has the identity of {self._me}: either that is this replica's own address, or its home was "
                "copied. If it was copied, create a new home on that host with `cmkms init`, and copy only the "
                "consensus key and config.toml into it"
            )
        if member == self._me:
            raise SessionDeclinedError(f"{caller} also claims to be {member}; give each replica a unique ID")
        knows_no_other_member = {*self._roster_members} <= {self._me}
        is_stranger = member not in self._links and member not in self._removed
        if signs and knows_no_other_member and is_stranger:
            # Either this replica is new and has just met its first roster member, or it is running standalone because
            # it has lost its peer list.
            self._add_caller_as_peer(session, member)
            return
        link = self._links.get(member)
        if link is None:
            raise SessionDeclinedError(
                f"{caller} claims to be {member!r}, but {self._me} lists only "
                f"{', '.join(sorted([self._me, *self._links]))}. To admit a new host, run `cmkms cluster add LINE` on "
                "a replica that is signing"
            )
        if link.pinned:
            raise SessionDeclinedError(
                f"{member} has the identity {session.key.hex()}, but {self._me} expects the fingerprint {link.peer.pin}"
            )
        if link.session is not None:
            raise SessionDeclinedError(_duplicate_name(member, session))
        self._check_stored_identity(link, session.key)

    def _add_caller_as_peer(self, session: Session, member: str) -> None:
        """Treat a caller as if it had announced itself. Its listening port is assumed to match ours."""
        own_port = next(peer.addr.port for peer in self._peer_list if peer.id == self._me)
        self._announced_contacts[member] = (Contact(member, session.address, own_port, session.key),)
        self._refresh_peers(arriving=member)

    def _check_stored_identity(self, link: PeerLink, key: bytes) -> None:
        """Raise `SessionDeclinedError` if a different identity is stored for a member that has no fingerprint."""
        try:
            stored_key = None if self._trust_on_first_use is None else self._trust_on_first_use.known(link.id)
        except (OperatorError, DiskError) as error:
            raise SessionDeclinedError(str(error)) from None
        if stored_key is None or stored_key == key or link.is_in_roster(key):
            return
        raise SessionDeclinedError(
            f"the identity of {link.id} has changed. If you created a new home for it, run `cmkms identity forget "
            f"{link.id}` on {self._me}. Otherwise, someone else has the consensus key"
        )

    def _bind(self, link: PeerLink, key: bytes) -> None:
        """Store the identity of a member that has no fingerprint, before trusting it. Raises `PeerError` on failure."""
        if self._trust_on_first_use is None:
            return
        # Check again, because another session may have bound this ID in the meantime.
        self._check_stored_identity(link, key)
        try:
            self._trust_on_first_use.bind(link.id, key, overwrite=link.is_in_roster(key))
        except DiskError as error:
            raise PeerError(f"cannot connect to {link.id} until its identity is stored: {error}") from None
        if link.first_use_key != key:
            link.first_use_key = key
            link.tls_context = None
            self._accept_context = None

    # ---------------------------------------------------------------------------------------------------------- dialing

    def _dial_forever(self, link: PeerLink) -> None:
        if self._started and not self._stopping:
            self._spawn(self._keep_dialing(link) if link.dials else self._keep_calling_back(link))

    async def _keep_dialing(self, link: PeerLink) -> None:
        """Dial a peer, and redial whenever that fails or the session ends, until its link is removed."""
        while self._links.get(link.id) is link:
            try:
                await self._run_session(link)
            except OSError as error:
                self._unreachable(link, error)
                link.try_next_address()
            except PeerError as error:
                self._report_failure(link, LinkState.UNREACHABLE, str(error))
            await asyncio.sleep(self._random.uniform(*REDIAL_SECONDS))

    async def _keep_calling_back(self, link: PeerLink) -> None:
        """Keep dialing a roster member that should have dialed us but has not."""
        while self._links.get(link.id) is link:
            await asyncio.sleep(CALL_BACK_SECONDS)
            if link.session is None and link.id in self._roster_members:
                with suppress(OSError, PeerError):
                    await self._run_session(link)

    async def _run_session(self, link: PeerLink) -> None:
        address = str(link.peer.addr)
        session = await connect_tls(
            link, self._dialing_context(link), lambda: Session(self, address, dialed=True, dialed_member=link.id)
        )
        try:
            await session.over
        finally:
            session.end("this replica is shutting down")

    def _dialing_context(self, link: PeerLink) -> ssl.SSLContext:
        """Return the TLS context for dialing a peer. Raises `PeerError` if there is no way to authenticate it."""
        if link.tls_context is None:
            keys = link.keys
            trusts_certified_keys = self._trust_on_first_use is not None and not link.pinned
            if not keys and not trusts_certified_keys:
                raise PeerError(
                    f"{link.id} needs a fingerprint because this replica holds no whole consensus key; run `cmkms "
                    "identity show` there and add the line that it prints to `peer`"
                )
            link.tls_context = self._credentials.dialing(*keys, certified=trusts_certified_keys)
        return link.tls_context

    def _unreachable(self, link: PeerLink, error: OSError) -> None:
        """Report a failed dial. A refused connection also tells the election that the peer's process has exited."""
        link.rejects_us = False
        detail = explain_dial_error(error, link)
        is_new_failure = detail != link.detail
        if isinstance(error, ssl.SSLCertVerificationError) and is_new_failure:
            # We aborted the handshake before presenting our certificate. Show it once, so that the peer can report the
            # mismatch to its operator too.
            self._spawn(present_certificate(link, self._credentials))
        self._report_failure(link, LinkState.UNREACHABLE, detail)
        if isinstance(error, ConnectionRefusedError):
            self._handlers.peer_refused(link.id)

    async def _probe(self, link: PeerLink) -> None:
        """Probe the peer's port to find out whether its process has exited."""
        for pause in PROBE_AFTER_SECONDS:
            await asyncio.sleep(pause)
            if link.session is not None:
                return
            if await is_port_closed(link):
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
        new_session = partial(Session, self, dialed=False)
        self._listener = Listener(sock, self._accepting_context, new_session, self._log_rejected_caller, self.fatal)

    async def _keep_listening(self) -> None:
        while self._listener is None:
            await asyncio.sleep(LISTEN_AGAIN_SECONDS)
            await self._listen()

    def _accepting_context(self) -> ssl.SSLContext:
        if self._accept_context is None:
            trusted = (*link.keys for link in self._links.values())
            self._accept_context = self._credentials.accepting(trusted, certified=self._trust_on_first_use is not None)
        return self._accept_context

    def _log_rejected_caller(self, host: str, reason: str | ssl.SSLError) -> None:
        """Log a failed TLS handshake, attributing it to a member if exactly one has that address."""
        if not isinstance(reason, ssl.SSLError):
            self.journal.stranger(host, reason)
            return
        detail = self._explain_tls_error(reason)
        links_at_host = [link for link in self._links.values() if host in last_known(link.peer.addr.host)]
        is_attributable = len(links_at_host) == 1 and links_at_host[0].session is None
        # Any local process can connect from a loopback address, so such an address identifies nobody.
        if is_attributable and not ipaddress.ip_address(host).is_loopback:
            self._report_failure(
                links_at_host[0], LinkState.UNREACHABLE, f"rejected a connection from {host}: {detail}"
            )
        else:
            self.journal.stranger(host, detail)

    def _explain_tls_error(self, error: ssl.SSLError) -> str:
        if isinstance(error, ssl.SSLCertVerificationError):
            if self._trust_on_first_use is not None:
                return f"it has {OTHER_KEY}"
            return (
                "its certificate does not match any known identity; it belongs to another cluster, or a "
                "fingerprint is wrong"
            )
        if error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
            return "it presented no certificate, so it is not a replica"
        return f"it does not use TLS 1.3: {error.reason or error}"

    def _spawn(self, job: Coroutine[Any, Any, None]) -> None:
        task = begin_job(job, self.fatal)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def _contact_of(peer: Peer, key: bytes) -> Contact:
    return Contact(peer.id, peer.addr.host, peer.addr.port, key)


def _duplicate_name(member: str, session: Session) -> str:
    return f"two replicas claim to be {member}; stop the one at {session.address}, or give it a different ID"


def _wrong_address(session: Session, member: str) -> str:
    return f"{member} responded at {session.address}, but the peer list has {session.dialed_member} at that address"
