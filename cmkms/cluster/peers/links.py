"""The state of the link to one peer: its keys, its current session and its previous processes. Performs no I/O."""

import hashlib
import ssl
import time
from collections import deque
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.peers.journal import PeerLinkStatus
from cmkms.cluster.peers.known_peers import KnownPeer, known_peers
from cmkms.cluster.peers.session import Session
from cmkms.config.model import Peer

MAX_SUPERSEDED: Final = 64
"""How many boot IDs of earlier processes to remember. A duplicate reconnects within a second, so 64 is ample."""


class PeerLink:
    """The link to one peer. `peer` holds the address that is currently being dialed."""

    def __init__(self, peer: Peer, *, dials: bool) -> None:
        self.dials = dials
        self.first_use_key: bytes | None = None
        """The key from the peer's first hello, which the consensus key certified (see `trust_on_first_use.py`)."""
        self.tls_context: ssl.SSLContext | None = None
        """The context for dialing, cached because it takes a millisecond to create."""
        self.session: Session | None = None
        self.detail = "never connected"
        self.rejects_us = False
        """Whether the peer is running but rejects this replica."""
        self.peer = peer
        self.known = known_peers((peer,), signing={}, announced=())[peer.id]
        self._since = time.time()
        self._received_at: float | None = None
        self._release = ""
        self._boot_id = b""
        self._superseded_boot_ids: deque[bytes] = deque(maxlen=MAX_SUPERSEDED)

    @property
    def id(self) -> str:
        return self.peer.id

    @property
    def pinned(self) -> bool:
        """Whether the peer's key must be known in advance, so a certificate from the consensus key is not enough."""
        return self.known.pinned

    @property
    def keys(self) -> frozenset[bytes]:
        return self.known.keys | {self.first_use_key} if self.first_use_key else self.known.keys

    @property
    def verified_key(self) -> bytes | None:
        """The peer's key from the current session or, failing that, from the roster. None if there is neither."""
        if self.session is not None:
            return self.session.key
        roster_keys = [key for key in self.keys if self.is_in_roster(key)]
        return min(roster_keys, default=None)  # Any would do, but the choice must be stable.

    def is_in_roster(self, key: bytes) -> bool:
        """Return True if a current roster lists this identity key for the peer."""
        return hashlib.sha256(key).digest() in self.known.identities

    def is_known_by(self, key: bytes) -> bool:
        return key in self.keys or self.is_in_roster(key)

    def update(self, known: KnownPeer) -> None:
        """Adopt the peer's latest addresses and keys, and switch addresses if the current one is gone."""
        if known != self.known:
            self.known = known
            self.tls_context = None
            if self.peer.addr not in known.addrs:
                self.peer = replace(self.peer, addr=known.addrs[0])

    def try_next_address(self) -> None:
        addrs = self.known.addrs
        if len(addrs) > 1:
            next_index = (addrs.index(self.peer.addr) + 1) % len(addrs)
            self.peer = replace(self.peer, addr=addrs[next_index])

    def is_superseded(self, boot: bytes) -> bool:
        """Return True if the process with this boot ID has been replaced by a later one."""
        return boot in self._superseded_boot_ids

    def is_current(self, boot: bytes) -> bool:
        return boot == self._boot_id

    def is_simultaneous_dial(self, session: Session) -> bool:
        """Return True if the peer is already connected, and `session` was dialed by the side that normally listens."""
        return self.session is not None and session.dialed != self.dials

    def connected(self, session: Session, boot: bytes, release: str) -> None:
        """Record a new session with the peer's process that has the boot ID `boot`."""
        has_restarted = bool(self._boot_id) and self._boot_id != boot
        if has_restarted:
            self._superseded_boot_ids.append(self._boot_id)
        self._boot_id = boot
        self._release = release
        self.session = session
        self.detail = ""
        self.rejects_us = False
        self._since = time.time()

    def disconnected(self, reason: str) -> None:
        if self.session is not None:
            self._received_at = self.session.received_at
        self.session = None
        self.detail = reason
        self._since = time.time()

    def status(self, now: float) -> PeerLinkStatus:
        """Return the link's status. `now` is the event loop's time."""
        received_at = self._received_at if self.session is None else self.session.received_at
        return PeerLinkStatus(
            id=self.id,
            address=str(self.peer.addr),
            connected=self.session is not None,
            since=self._since,
            last_seen=None if received_at is None else max(0.0, now - received_at),
            detail=self.detail,
            release=self._release,
            rejects_us=self.rejects_us,
            round_trip=None if self.session is None else self.session.round_trip,
        )
