"""X.509 certificates for mTLS between replicas.

An identity key certifies connection keys, and the authority derived from a consensus key certifies identities. Only the
signatures matter; names, validity dates and serial numbers are formalities.
"""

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

_VALID_FROM: Final = dt.datetime(1971, 1, 1, tzinfo=dt.UTC)
_VALID_UNTIL: Final = dt.datetime(9999, 1, 1, tzinfo=dt.UTC)
_LEAF_NAME: Final = "cmkms replica"
_PUBLIC_KEY_BYTES: Final = 32
_LEAVES_ONLY: Final = 0
"""The path length constraint for an identity's certificate, which permits no CA below it (RFC 5280, 4.2.1.9)."""
_IDENTITIES_AND_LEAVES: Final = 1
_FOREIGN: Final = "the certificate does not belong to a cmkms replica"


@dataclass(frozen=True, slots=True)
class Leaf(Unpicklable):
    """A process's connection key and certificate. `pem` contains both, and the key is unencrypted."""

    pem: bytes = field(repr=False)


def make_leaf(identity: Identity) -> Leaf:
    """Generate a connection key certified by `identity`. The issuer name is the identity's public key."""
    key = Ed25519PrivateKey.generate()
    issuer = Ed25519PrivateKey.from_private_bytes(identity.seed)
    unsigned = _certificate(identity.public_key.hex(), _LEAF_NAME, key.public_key(), path_length=None)
    certificate = unsigned.sign(issuer, algorithm=None)
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return Leaf(private + certificate.public_bytes(serialization.Encoding.PEM))


def certify(public_key: bytes, authority: Identity) -> bytes:
    """Return the authority's PEM certificate for an identity's public key. It is sent along with every leaf."""
    issuer = Ed25519PrivateKey.from_private_bytes(authority.seed)
    key = Ed25519PublicKey.from_public_bytes(public_key)
    unsigned = _certificate(authority.public_key.hex(), public_key.hex(), key, path_length=_LEAVES_ONLY)
    certificate = unsigned.sign(issuer, algorithm=None)
    return certificate.public_bytes(serialization.Encoding.PEM)


def anchor_for(public_key: bytes, *, authority: bool = False) -> bytes:
    """Return a DER CA certificate for an identity's or authority's public key, for OpenSSL to use as a trust anchor.

    It is signed with a throwaway key, because an anchor's own signature is not checked (RFC 5280, 6.1).
    """
    name = public_key.hex()
    path_length = _IDENTITIES_AND_LEAVES if authority else _LEAVES_ONLY
    builder = _certificate(name, name, Ed25519PublicKey.from_public_bytes(public_key), path_length)
    certificate = builder.sign(Ed25519PrivateKey.generate(), algorithm=None)
    return certificate.public_bytes(serialization.Encoding.DER)


def issuer_of(certificate: bytes) -> bytes:
    """Return the 32-byte public key of the identity that issued a DER leaf certificate.

    Raises `PeerError` unless the issuer name is a public key that verifies the certificate's signature.
    """
    try:
        with warnings.catch_warnings(action="error"):
            leaf = x509.load_der_x509_certificate(certificate)
        issuer = _key_in_issuer_name(leaf)
        Ed25519PublicKey.from_public_bytes(issuer).verify(leaf.signature, leaf.tbs_certificate_bytes)
    except InvalidSignature:
        raise PeerError(f"{_FOREIGN}: it was not signed by its issuer") from None
    except ValueError, TypeError, x509.InvalidVersion, Warning:
        # The parser's errors are not meant for operators. It raises `TypeError` for an unexpected name, and warns about
        # a serial number below 1.
        raise PeerError(f"{_FOREIGN}: it is corrupt, or its issuer name is not a public key") from None
    return issuer


def _key_in_issuer_name(leaf: x509.Certificate) -> bytes:
    names = leaf.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    key = bytes.fromhex(str(names[0].value)) if names else b""
    if len(key) != _PUBLIC_KEY_BYTES:
        raise ValueError("the issuer name is not a public key")
    return key


def _certificate(issuer: str, subject: str, key: Ed25519PublicKey, path_length: int | None) -> x509.CertificateBuilder:
    """Return an unsigned certificate. `path_length` is the constraint from RFC 5280, 4.2.1.9, or None for a leaf."""
    return (
        x509.CertificateBuilder()
        .issuer_name(_name(issuer))
        .subject_name(_name(subject))
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_VALID_FROM)
        .not_valid_after(_VALID_UNTIL)
        .add_extension(x509.BasicConstraints(ca=path_length is not None, path_length=path_length), critical=True)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
