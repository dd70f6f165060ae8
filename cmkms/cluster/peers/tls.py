"""Mutual TLS (mTLS) 1.3 between replicas, with both sides authenticated by their identity keys.

Each process has a connection key that is certified by its identity key. The identity is in turn certified by a
certificate authority (CA) derived from the consensus key. A peer is trusted either through its identity's public key or
through that CA.
"""

import os
import ssl
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol, cast

from cmkms.core.errors import PeerError
from cmkms.keys.certificate import anchor_for, certify, issuer_of, make_leaf
from cmkms.keys.identity import Identity

_NO_CHECK_TIME: Final = 0x200000
"""`X509_V_FLAG_NO_CHECK_TIME` from `<openssl/x509_vfy.h>`. A host without a battery-backed clock boots in 1970."""


class TlsCredentials:
    """A factory for TLS contexts. Peers are identified by their 32-byte public keys.

    `authorities` has one CA for each consensus key in this home.
    """

    def __init__(self, identity: Identity, authorities: tuple[Identity, ...] = ()) -> None:
        self._leaf = make_leaf(identity)
        # One certificate is enough if all replicas have the same keys, and OpenSSL only follows the first.
        self._identity_certificate = certify(identity.public_key, authorities[0]) if authorities else b""
        self._authority_keys = tuple(authority.public_key for authority in authorities)

    def accepting(self, trusted: Iterable[bytes], *, certified: bool = False) -> ssl.SSLContext:
        """Return a server context that trusts these peers and, if `certified`, anyone with the consensus key."""
        context = self._context(ssl.PROTOCOL_TLS_SERVER, trusted, certified=certified)
        # Disable resumption so that every session authenticates the peer.
        context.num_tickets = 0
        return context

    def dialing(self, *trusted: bytes, certified: bool = False) -> ssl.SSLContext:
        """Return a client context that trusts these keys and, if `certified`, anyone with the consensus key."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT, trusted, certified=certified)

    def trusting_any(self) -> ssl.SSLContext:
        """Return a client context that trusts any peer. Use it only to present the local certificate."""
        context = self._context(ssl.PROTOCOL_TLS_CLIENT, (), certified=False)
        context.verify_mode = ssl.CERT_NONE
        return context

    def _context(self, side: int, trusted: Iterable[bytes], *, certified: bool) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Our certificates contain no host names.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= _NO_CHECK_TIME
        _load(context, self._leaf.pem + self._identity_certificate)
        for public_key in sorted(set(trusted)):
            context.load_verify_locations(cadata=anchor_for(public_key))
        if certified:
            for public_key in self._authority_keys:
                context.load_verify_locations(cadata=anchor_for(public_key, authority=True))
        return context


class _HasCertificate(Protocol):
    def getpeercert(self, binary_form: bool, /) -> bytes | None: ...


def proven_key(connection: object) -> bytes:
    """Return the peer's identity key, as authenticated by a completed handshake.

    `connection` is the transport's `ssl_object`. Raises `PeerError` if the peer presented no certificate.
    """
    certificate = cast("_HasCertificate", connection).getpeercert(True)  # noqa: FBT003 - positional-only
    if certificate is None:
        raise PeerError("it presented no certificate")
    return issuer_of(certificate)


def _load(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a private key and its certificate chain without writing them to disk.

    `ssl` accepts only paths, and some Python builds do not have `os.memfd_create`, so we use pipes. Two are needed,
    because OpenSSL reads the chain and the key separately and a pipe can be read only once.
    """
    with _pipe_containing(pem) as chain, _pipe_containing(pem) as key:
        context.load_cert_chain(chain, key)


@contextmanager
def _pipe_containing(data: bytes) -> Iterator[str]:
    """Yield the path of a pipe that holds `data`, which must fit in the smallest pipe buffer (4 KiB)."""
    read_end, write_end = os.pipe()
    try:
        with os.fdopen(write_end, "wb") as writer:
            writer.write(data)
        yield f"/proc/self/fd/{read_end}"
    finally:
        os.close(read_end)
