"""mTLS between replicas: certificate validation and protection of private keys."""

import copy
import datetime as dt
import pickle
import ssl
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from cmkms.cluster.peers.tls import TlsCredentials, proven_key
from cmkms.core.errors import PeerError
from cmkms.keys.certificate import anchor_for, issuer_of, make_leaf
from tests.support.peer_replica import identity


def certificate_of(pem):
    return x509.load_pem_x509_certificate(pem).public_bytes(serialization.Encoding.DER)


def test_leaf_certificate_proves_its_issuer():
    own = identity()
    assert issuer_of(certificate_of(make_leaf(own).pem)) == own.public_key


def test_leaf_with_forged_issuer_is_rejected():
    forged = make_leaf(replace(identity(), public_key=identity().public_key))
    with pytest.raises(PeerError, match="it was not signed by its issuer"):
        issuer_of(certificate_of(forged.pem))


def test_trust_anchor_is_rejected_as_leaf():
    with pytest.raises(PeerError, match="it was not signed by its issuer"):
        issuer_of(anchor_for(identity().public_key))


@pytest.mark.parametrize("data", [b"", b"\x30\x00", bytes(500)])
def test_invalid_certificate_raises_peer_error(data):
    with pytest.raises(PeerError) as refused:
        issuer_of(data)
    # The parser's own message must not be exposed.
    assert str(refused.value) == (
        "the certificate does not belong to a cmkms replica: it is corrupt, or its issuer name is not a public key"
    )


def test_certificate_that_triggers_a_parser_warning_is_rejected():
    """RFC 5280, section 4.1.2.2, requires a positive serial number, but the library only warns."""
    data = bytearray(certificate_of(make_leaf(identity()).pem))
    serial = data.index(b"\x02\x01\x02\x02") + len(b"\x02\x01\x02\x02") + 1  # after the version and a length byte
    data[serial] |= 0x80
    with pytest.raises(PeerError, match="it is corrupt"):
        issuer_of(bytes(data))


def test_each_process_has_its_own_key():
    own = identity()
    assert make_leaf(own).pem != make_leaf(own).pem


def test_private_key_cannot_be_printed_or_copied():
    leaf = make_leaf(identity())
    assert "PRIVATE" not in repr(leaf)
    for copying in (pickle.dumps, copy.copy, copy.deepcopy):
        with pytest.raises(TypeError, match="cannot be pickled or copied"):
            copying(leaf)


def test_several_identities_are_trusted_at_once():
    context = TlsCredentials(identity()).accepting([identity().public_key for _ in range(4)])
    assert len(context.get_ca_certs()) == 4


def test_only_tls_1_3_is_accepted():
    credentials = TlsCredentials(identity())
    for context in (credentials.accepting([]), credentials.dialing(identity().public_key)):
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
        assert context.verify_mode is ssl.CERT_REQUIRED


def shake_hands(caller, called):
    """Complete a TLS handshake in memory."""
    ways = [ssl.MemoryBIO(), ssl.MemoryBIO()]
    sides = [caller.wrap_bio(*ways), called.wrap_bio(*reversed(ways), server_side=True)]
    for side in sides * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return sides


def test_authentication_ignores_certificate_validity_period(monkeypatch):
    """A host without a real-time clock boots in 1970, before the certificate is valid."""
    monkeypatch.setattr("cmkms.keys.certificate._VALID_FROM", dt.datetime(9998, 1, 1, tzinfo=dt.UTC))
    one = identity()
    other = identity()
    caller = TlsCredentials(one).dialing(other.public_key)
    called = TlsCredentials(other).accepting([one.public_key])
    assert [proven_key(side) for side in shake_hands(caller, called)] == [other.public_key, one.public_key]


def test_non_dumpable_process_can_load_its_key():
    """The key is passed through /proc/self, which is owned by root in such a process."""
    script = (
        "from cmkms.common.hardening import harden_process; harden_process()\n"
        "from cmkms.keys.identity import Identity; from cmkms.cluster.peers.tls import TlsCredentials\n"
        "TlsCredentials(Identity.from_seed(bytes(32))).accepting([])"
    )
    subprocess.run([sys.executable, "-c", script], check=True, timeout=30)
