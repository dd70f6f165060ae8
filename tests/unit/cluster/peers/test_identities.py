"""Certificates authenticate replicas, and private keys do not leak."""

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

from cmkms.cluster.peers.tls import Credentials, proven_key
from cmkms.core.errors import PeerError
from cmkms.keys.certificate import anchor_for, issuer_of, make_leaf
from tests.support.peer_replica import identity


def certificate_of(pem):
    return x509.load_pem_x509_certificate(pem).public_bytes(serialization.Encoding.DER)


def test_a_leaf_proves_the_identity_that_issued_it():
    own = identity()
    assert issuer_of(certificate_of(make_leaf(own).pem)) == own.public_key


def test_a_leaf_that_names_another_identity_proves_nothing():
    forged = make_leaf(replace(identity(), public_key=identity().public_key))
    with pytest.raises(PeerError, match="it was not signed by its issuer"):
        issuer_of(certificate_of(forged.pem))


def test_an_anchor_is_no_proof():
    with pytest.raises(PeerError, match="it was not signed by its issuer"):
        issuer_of(anchor_for(identity().public_key))


@pytest.mark.parametrize("data", [b"", b"\x30\x00", bytes(500)])
def test_an_invalid_certificate_is_an_error_of_the_peer(data):
    with pytest.raises(PeerError) as refused:
        issuer_of(data)
    # Not the parser's own message.
    assert str(refused.value) == (
        "the certificate does not belong to a cmkms replica: it is corrupt, or its issuer name is not a public key"
    )


def test_a_certificate_that_the_parser_warns_of_is_refused_without_output_on_stderr():
    """RFC 5280, 4.1.2.2 forbids a serial number below 1. The library still accepts it, with a warning."""
    data = bytearray(certificate_of(make_leaf(identity()).pem))
    serial = data.index(b"\x02\x01\x02\x02") + len(b"\x02\x01\x02\x02") + 1  # behind the version and a length
    data[serial] |= 0x80
    with pytest.raises(PeerError, match="it is corrupt"):
        issuer_of(bytes(data))


def test_each_process_has_a_key_of_its_own():
    own = identity()
    assert make_leaf(own).pem != make_leaf(own).pem


def test_a_private_key_is_neither_printed_nor_copied():
    leaf = make_leaf(identity())
    assert "PRIVATE" not in repr(leaf)
    for copying in (pickle.dumps, copy.copy, copy.deepcopy):
        with pytest.raises(TypeError, match="cannot be pickled or copied"):
            copying(leaf)


def test_two_replaced_identities_are_trusted_side_by_side():
    context = Credentials(identity()).accepting([identity().public_key for _ in range(4)])
    assert len(context.get_ca_certs()) == 4


def test_only_tls_1_3_is_accepted():
    credentials = Credentials(identity())
    for context in (credentials.accepting([]), credentials.dialling(identity().public_key)):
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


def test_replicas_authenticate_each_other_whatever_their_clocks_show(monkeypatch):
    """A machine without a battery clock starts in 1970, before the certificate is valid."""
    monkeypatch.setattr("cmkms.keys.certificate._FROM", dt.datetime(9998, 1, 1, tzinfo=dt.UTC))
    one, other = identity(), identity()
    caller, called = Credentials(one).dialling(other.public_key), Credentials(other).accepting([one.public_key])
    assert [proven_key(side) for side in shake_hands(caller, called)] == [other.public_key, one.public_key]


def test_a_process_that_is_closed_to_debuggers_can_use_its_key():
    """Its /proc/self belongs to root then, and the key is passed through it."""
    script = (
        "from cmkms.common.hardening import harden_process; harden_process()\n"
        "from cmkms.keys.identity import Identity; from cmkms.cluster.peers.tls import Credentials\n"
        "Credentials(Identity.from_seed(bytes(32))).accepting([])"
    )
    subprocess.run([sys.executable, "-c", script], check=True, timeout=30)
