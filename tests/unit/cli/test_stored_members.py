"""Commands on a stopped replica take the membership from its active guard, not from an outdated peer list."""

import hashlib

import pytest

from cmkms.cluster.peers.messages import Contact, Contacts
from cmkms.cluster.peers.trust_on_first_use import TrustOnFirstUse
from cmkms.core.guard.activation_marker import ExpectedGuard, render_expected_guard
from cmkms.core.guard.roster_id import FILE_ID_BYTES, Member, RosterId
from cmkms.replica.home.startup_checks import check_home
from tests.support.operator import CHAIN

KEYS = {"b": bytes([1]) * 32, "c": bytes([2]) * 32}


@pytest.fixture
def joined(operator):
    """The home of `a`, with members a, b and c. Its peer list has an outdated entry for b and none for c."""
    peers = ("--peer", "a=10.0.0.1:9430", "--peer", f"b=10.0.0.9:9430#{'ab' * 32}")
    node = ("--chain-id", CHAIN, "--validator-addr", "tcp://10.0.0.20:26659")
    assert operator.at_home("init", "--id", "a", *node, *peers).code == 0
    assert operator.at_home("key", "generate").code == 0
    files = operator.loaded().files
    identities = {"a": files.identity} | {name: hashlib.sha256(key).digest() for name, key in KEYS.items()}
    members = tuple(Member(name, identity, bytes(FILE_ID_BYTES)) for name, identity in identities.items())
    files.marker_file.parent.mkdir(mode=0o700, exist_ok=True)
    files.marker_file.write_bytes(
        render_expected_guard(ExpectedGuard(RosterId(2, bytes(32)), bytes(32), members), CHAIN)
    )
    contacts = tuple(Contact(name, f"10.0.0.{n}", 9430, key) for n, (name, key) in enumerate(KEYS.items(), 2))
    TrustOnFirstUse(files.home, ()).set_contacts(Contacts(contacts))
    return operator


def test_relay_command_uses_the_members_fingerprints(joined):
    replicas = " ".join(f"--replica {name}#{key.hex()}" for name, key in KEYS.items())
    assert joined.at_home("identity", "show").err.rstrip().endswith(replicas)


def test_two_replica_warning_counts_members_not_peers(joined):
    assert any("2 replicas" in str(warning) for warning in joined.config().warnings)
    assert not any("2 replicas" in warning for warning in check_home(joined.config()))
