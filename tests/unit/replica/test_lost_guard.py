"""A replica that starts without its guard: it relies on its peers, unless its marker does not match."""

import dataclasses

import pytest
from msgspec.structs import replace

from cmkms.core.errors import OperatorError
from cmkms.core.guard.status import GuardPhase
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from cmkms.keys.identity import create_identity
from cmkms.signing.messages import Forward
from cmkms.signing.pending_votes import PendingRequest
from tests.support.votes import CHAIN, prevote
from tests.unit.replica.homes import activated_home, marker_of
from tests.unit.replica.isolated_replica import IDS

OTHER_KEY = Ed25519Key(bytes(range(1, 33)))


@pytest.fixture
def activated(tmp_path):
    return activated_home(tmp_path)


class TestMatchingMarker:
    def test_chain_is_served_without_its_lost_guard(self, activated):
        key = activated.start().replica.keys[CHAIN]
        assert key.guards.refusal.code == "guard-lost"
        assert key.roster.members == activated.marker.members
        assert not activated.config.home.guard_file(CHAIN).exists()

    def test_requests_are_forwarded_without_a_local_guard(self, activated):
        lone = activated.start()
        assert lone.replica.keys[CHAIN].guard.phase is GuardPhase.REFUSED
        lone.meet("node-1")
        lone.meet("node-2")
        lone.report_leader("node-1", by="node-1", able=(CHAIN,))
        lone.replica.keys[CHAIN].signer.submit(
            PendingRequest(prevote(), lambda _answer: pytest.fail("nobody has signed"))
        )
        assert [(to, forward.target) for _, to, forward in lone.of_kind(Forward)] == [("node-1", "node-1")]


class TestMismatchedMarker:
    """The chain must be refused, or the replica would query its peers about the wrong key or under a wrong name."""

    def check_refused(self, activated, config=None):
        with pytest.raises(OperatorError, match="is lost"):
            activated.start(config)

    def test_different_consensus_key_is_refused(self, activated):
        activated.key_file.unlink()
        write_key_file(activated.key_file, OTHER_KEY)
        self.check_refused(activated)

    def test_different_identity_is_refused(self, activated):
        activated.config.home.identity_file.unlink()
        create_identity(activated.config.home.identity_file)
        self.check_refused(activated)

    def test_different_chain_is_refused(self, activated):
        activated.mark(marker_of(activated.marker.members[0].identity, chain_id="elsewhere-1"))
        self.check_refused(activated)

    def test_different_replica_id_is_refused(self, activated):
        self.check_refused(activated, dataclasses.replace(activated.config, id=IDS[1]))

    def test_hash_that_does_not_match_the_members_is_refused(self, activated):
        forged = replace(activated.marker.roster_id, hash=bytes(32))
        activated.mark(replace(activated.marker, roster_id=forged))
        self.check_refused(activated)
