"""TLS 1.3 between replicas; both sides are authenticated by their identity keys.

Each process has a connection key, certified by its identity key. A certificate authority (CA), derived from the
consensus key, certifies the identity. A peer is trusted by its identity's public key, or by that CA.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol, cast

from cmkms.core.errors import PeerError
from cmkms.keys.certificate import anchor_for, certify, issuer_of, make_leaf
from cmkms.keys.identity import Identity

_NO_CHECK_TIME: Final = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME of <openssl/x509_vfy.h>: a machine without a battery clock starts in 1970."""


class Credentials:
    """Makes TLS contexts. Peers are named by their public keys of 32 bytes.

    `authorities`: one CA for each consensus key in this home.
    """

    def __init__(self, identity: Identity, authorities: tuple[Identity, ...] = ()) -> None:
        self._leaf = make_leaf(identity)
        # One is enough if all replicas have the same keys, and OpenSSL follows only the first.
        self._certified = b"".join(certify(identity.public_key, authority) for authority in authorities[:1])
        self._authorities = tuple(authority.public_key for authority in authorities)

    def accepting(self, trusted: Iterable[bytes], *, certified: bool = False) -> ssl.SSLContext:
        """Return a context for accepting these peers; `certified`: and all with the consensus key."""
        context = self._context(ssl.PROTOCOL_TLS_SERVER, trusted, certified=certified)
        # No resumption: each session authenticates the peer.
        context.num_tickets = 0
        return context

    def dialling(self, *trusted: bytes, certified: bool = False) -> ssl.SSLContext:
        """Return a context for dialling this peer; `certified`: or any with the consensus key."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT, trusted, certified=certified)

    def trusting_any(self) -> ssl.SSLContext:
        """Return a context that trusts any peer, only to show the own certificate."""
        context = self._context(ssl.PROTOCOL_TLS_CLIENT, (), certified=False)
        context.verify_mode = ssl.CERT_NONE
        return context

    def _context(self, side: int, trusted: Iterable[bytes], *, certified: bool) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Certificates have no names.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= _NO_CHECK_TIME
        _load(context, self._leaf.pem + self._certified)
        for public_key in sorted(set(trusted)):
            context.load_verify_locations(cadata=anchor_for(public_key))
        for public_key in self._authorities if certified else ():
            context.load_verify_locations(cadata=anchor_for(public_key, authority=True))
        return context


class _HasCertificate(Protocol):
    def getpeercert(self, binary_form: bool, /) -> bytes | None: ...


def proven_key(connection: object) -> bytes:
    """Return the peer's identity key, authenticated by a finished handshake.

    `connection` is the transport's `ssl_object`. Raises PeerError without a certificate.
    """
    certificate = cast("_HasCertificate", connection).getpeercert(True)  # noqa: FBT003 - positional in `ssl`
    if certificate is None:
        raise PeerError("it has shown no certificate")
    return issuer_of(certificate)


def _load(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a private key and its certificate chain without writing them to disk.

    `ssl` accepts only paths, and some builds of Python lack `os.memfd_create`, so we pass pipes. A pipe can be read
    only once, and OpenSSL reads the chain and the key separately.
    """
    with _pipe_containing(pem) as chain, _pipe_containing(pem) as key:
        context.load_cert_chain(chain, key)


@contextmanager
def _pipe_containing(data: bytes) -> Iterator[str]:
    """Yield the path of a pipe that holds `data`, which must fit the smallest pipe buffer (4 KiB)."""
    read_end, write_end = os.pipe()
    try:
        with os.fdopen(write_end, "wb") as writer:
            writer.write(data)
        yield f"/proc/self/fd/{read_end}"
    finally:
        os.close(read_end)
