"""Rollback detection when a malicious peer's reply has different chain IDs in its envelope and its body."""

from msgspec.structs import replace

from cmkms.core.guard.messages import Peeked
from cmkms.signing.shares.cosigning import Cosigned
from tests.support.guard_records import hrs
from tests.support.votes import CHAIN
from tests.unit.replica.homes import activated_home


def test_rollback_is_detected_despite_mismatched_chain_id(tmp_path):
    home = activated_home(tmp_path)
    lone = home.start()
    lone.meet("node-1")
    reported = Peeked(
        rpc=1,
        term=1,
        key_id="elsewhere-1",
        roster_id=home.marker.roster_id,
        file_id=b"n" * 16,
        sequence=7,
        usable=True,
        hrs=hrs(5, 0, 3),
        sign_bytes=None,
    )
    for sequence in (7, 6):
        lone.handlers.received("node-1", Cosigned(1, CHAIN, (), (), replace(reported, sequence=sequence)))
    assert not lone.replica.others.trusts("node-1", CHAIN, reported.file_id)
