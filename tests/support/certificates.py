"""Certificates for local TLS test servers."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID


def certify(folder, *hosts, age_days=0):
    """Write a self-signed `ca.pem` for clients and `server.pem`, which includes the private key, and return both."""
    key = Ed25519PrivateKey.generate()
    certificate = _issue("of tests", key, "of tests", key, _names(hosts), age_days)
    return _write(folder, certificate, certificate, key)


def certify_with_plain_ca(folder, *hosts):
    """Like `certify`, but with a separate authority. Neither certificate has a key usage or a key identifier."""
    ca_key = Ed25519PrivateKey.generate()
    key = Ed25519PrivateKey.generate()
    authority = _issue("our CA", ca_key, "our CA", ca_key, x509.BasicConstraints(ca=True, path_length=None))
    return _write(folder, authority, _issue("of tests", key, "our CA", ca_key, _names(hosts)), key)


def _names(hosts):
    return x509.SubjectAlternativeName(
        [x509.DNSName(host) if host.endswith(".test") else x509.IPAddress(ip_address(host)) for host in hosts]
    )


def _issue(subject, key, issuer, issuer_key, extension, age_days=0):
    issuer, subject = (x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]) for name in (issuer, subject))
    now = datetime.now(UTC) - timedelta(days=age_days)
    day = timedelta(days=1)
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, now - day, now + day)
    return builder.add_extension(extension, critical=False).sign(issuer_key, None).public_bytes(Encoding.PEM)


def _write(folder, authority_certificate, certificate, key):
    authority = folder / "ca.pem"
    server = folder / "server.pem"
    authority.write_bytes(authority_certificate)
    server.write_bytes(certificate + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return authority, server
