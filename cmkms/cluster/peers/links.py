"""The state of the connection to one other replica: its keys, its session, its earlier processes. No I/O."""

from __future__ import annotations

import hashlib
import ssl
import time
from collections import deque
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.peers.known_peers import KnownPeer, known_peers
from cmkms.cluster.peers.link_status import PeerLinkStatus
from cmkms.cluster.peers.session import Session
from cmkms.common.tcp import Host
from cmkms.config.model import HostPort, Peer

MAX_SUPERSEDED: Final = 64
"""Boot nonces of earlier processes. A duplicate connects within a second of its replacement, not after 64 restarts."""


class PeerLink:
    """One other replica. `peer` has the address that is dialled now."""

    def __init__(self, peer: Peer, *, dials: bool) -> None:
        self.dials = dials
        self.first_use_key: bytes | None = None
        """The key of its first hello, which the consensus key had certified (`trust_on_first_use.py`)."""
        self.tls_context: ssl.SSLContext | None = None
        """Cached for dialling, because it takes a millisecond to make."""
        self.session: Session | None = None
        self.detail = "never connected"
        self.turns_away = False
        """Whether the peer is running and refuses this replica."""
        self.host = Host(peer.addr.host)
        self.peer = peer
        self.known = known_peers((peer,), {}, ())[peer.id]
        self._since = time.time()
        self._received_at: float | None = None
        self._release = ""
        self._boot = b""
        self._superseded: deque[bytes] = deque(maxlen=MAX_SUPERSEDED)

    @property
    def id(self) -> str:
        return self.peer.id

    @property
    def pinned(self) -> bool:
        """Whether its key must be known: a certificate by the consensus key is not enough."""
        return self.known.pinned

    @property
    def keys(self) -> frozenset[bytes]:
        return self.known.keys | {self.first_use_key} if self.first_use_key else self.known.keys

    @property
    def verified_key(self) -> bytes | None:
        """The key of its session, or else the one in the roster; None if there is neither."""
        return (
            self.session.key if self.session is not None else next(filter(self.is_in_roster, sorted(self.keys)), None)
        )

    def is_in_roster(self, key: bytes) -> bool:
        """Whether a roster in force names this identity for the peer."""
        return hashlib.sha256(key).digest() in self.known.identities

    def is_known_by(self, key: bytes) -> bool:
        return key in self.keys or self.is_in_roster(key)

    def update(self, known: KnownPeer) -> None:
        if known != self.known:
            self.known, self.tls_context = known, None
            if self.peer.addr not in known.addrs:
                self._dial_at(known.addrs[0])

    def try_next_address(self) -> None:
        addrs = self.known.addrs
        if len(addrs) > 1:
            self._dial_at(addrs[(addrs.index(self.peer.addr) + 1) % len(addrs)])

    def _dial_at(self, addr: HostPort) -> None:
        self.peer, self.host = replace(self.peer, addr=addr), Host(addr.host)

    def is_superseded(self, boot: bytes) -> bool:
        """Whether a later process of this member has replaced this one."""
        return boot in self._superseded

    def connected(self, session: Session, boot: bytes, release: str) -> None:
        """Start a session with the process `boot` of this member."""
        if self._boot not in {b"", boot}:
            self._superseded.append(self._boot)
        self._boot = boot
        self._release = release
        self.session = session
        self.detail, self.turns_away = "", False
        self._since = time.time()

    def disconnected(self, why: str) -> None:
        if self.session is not None:
            self._received_at = self.session.received_at
        self.session = None
        self.detail = why
        self._since = time.time()

    def status(self, now: float) -> PeerLinkStatus:
        """Return the status; `now` is the loop's time."""
        received_at = self._received_at if self.session is None else self.session.received_at
        return PeerLinkStatus(
            id=self.id,
            address=str(self.peer.addr),
            connected=self.session is not None,
            since=self._since,
            last_seen=None if received_at is None else max(0.0, now - received_at),
            detail=self.detail,
            release=self._release,
            turns_away=self.turns_away,
        )
