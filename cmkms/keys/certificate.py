"""X.509 certificates of replicas.

An identity key issues those of connection keys, and the authority of a consensus key issues those of identities. Only
the signatures matter; names, dates and serial numbers are formal.
"""

from __future__ import annotations

import datetime as dt
import warnings
from dataclasses import dataclass, field
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import NameOID

from cmkms.common.unpicklable import Unpicklable
from cmkms.core.errors import PeerError
from cmkms.keys.identity import Identity

_FROM: Final = dt.datetime(1971, 1, 1, tzinfo=dt.UTC)
_UNTIL: Final = dt.datetime(9999, 1, 1, tzinfo=dt.UTC)
_LEAF_NAME: Final = "cmkms replica"
_PUBLIC_KEY_BYTES: Final = 32
_LEAVES_ONLY: Final = 0
"""The path length of an identity's certificate: no other authority below it (RFC 5280, 4.2.1.9)."""
_IDENTITIES_AND_LEAVES: Final = 1
_FOREIGN: Final = "the certificate is none of a cmkms replica"


@dataclass(frozen=True, slots=True)
class Leaf(Unpicklable):
    """The connection key of one process, and its certificate. `pem` has both, the key unencrypted."""

    pem: bytes = field(repr=False)


def make_leaf(identity: Identity) -> Leaf:
    """Make a new key, with a certificate by the identity. The issuer's name is the identity's public key."""
    key = Ed25519PrivateKey.generate()
    certificate = _certificate(identity.public_key.hex(), _LEAF_NAME, key.public_key(), None).sign(
        Ed25519PrivateKey.from_private_bytes(identity.seed), None
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return Leaf(private + certificate.public_bytes(serialization.Encoding.PEM))


def certify(public_key: bytes, authority: Identity) -> bytes:
    """Return the authority's certificate (PEM) for an identity's public key. It is sent with each leaf."""
    issuer = Ed25519PrivateKey.from_private_bytes(authority.seed)
    key = Ed25519PublicKey.from_public_bytes(public_key)
    certificate = _certificate(authority.public_key.hex(), public_key.hex(), key, _LEAVES_ONLY).sign(issuer, None)
    return certificate.public_bytes(serialization.Encoding.PEM)


def anchor_for(public_key: bytes, *, authority: bool = False) -> bytes:
    """Return a CA certificate (DER) for the public key of an identity or authority, as a trust anchor for OpenSSL.

    An anchor's own signature is not checked (RFC 5280, 6.1).
    """
    name = public_key.hex()
    path_length = _IDENTITIES_AND_LEAVES if authority else _LEAVES_ONLY
    builder = _certificate(name, name, Ed25519PublicKey.from_public_bytes(public_key), path_length)
    return builder.sign(Ed25519PrivateKey.generate(), None).public_bytes(serialization.Encoding.DER)


def issuer_of(certificate: bytes) -> bytes:
    """Return the public key (32 bytes) of the identity that issued this leaf certificate (DER).

    Raises PeerError unless the issuer's name is a public key whose signature is valid.
    """
    try:
        with warnings.catch_warnings(action="error"):
            leaf = x509.load_der_x509_certificate(certificate)
        issuer = _named_key(leaf)
        Ed25519PublicKey.from_public_bytes(issuer).verify(leaf.signature, leaf.tbs_certificate_bytes)
    except InvalidSignature:
        raise PeerError(f"{_FOREIGN}: its signature is not the issuer's") from None
    except (ValueError, TypeError, x509.InvalidVersion, Warning):
        # The parser's errors are for programmers. An unexpected name is a TypeError, a serial number below 1 a warning.
        raise PeerError(f"{_FOREIGN}: it is damaged, or its issuer's name is no public key") from None
    return issuer


def _named_key(leaf: x509.Certificate) -> bytes:
    names = leaf.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    key = bytes.fromhex(str(names[0].value)) if names else b""
    if len(key) != _PUBLIC_KEY_BYTES:
        raise ValueError("the issuer's name is no public key")
    return key


def _certificate(issuer: str, subject: str, key: Ed25519PublicKey, path_length: int | None) -> x509.CertificateBuilder:
    """Return an unsigned certificate. `path_length`: as in RFC 5280, 4.2.1.9; None for a leaf."""
    return (
        x509.CertificateBuilder()
        .issuer_name(_name(issuer))
        .subject_name(_name(subject))
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_FROM)
        .not_valid_after(_UNTIL)
        .add_extension(x509.BasicConstraints(ca=path_length is not None, path_length=path_length), critical=True)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
