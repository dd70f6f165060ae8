"""Self-signed certificates for local TLS test servers."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID


def certify(folder, *hosts, age_days=0):
    """Write `ca.pem` for clients and `server.pem`, which includes the private key, and return both paths."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "of tests")])
    now = datetime.now(UTC) - timedelta(days=age_days)
    day = timedelta(days=1)
    names = x509.SubjectAlternativeName(
        [x509.DNSName(host) if host.endswith(".test") else x509.IPAddress(ip_address(host)) for host in hosts]
    )
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    certificate = builder.add_extension(names, critical=False).sign(key, None).public_bytes(Encoding.PEM)
    authority = folder / "ca.pem"
    server = folder / "server.pem"
    authority.write_bytes(certificate)
    server.write_bytes(certificate + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return authority, server
