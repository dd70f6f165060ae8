"""`state export` and `chain allow-height` on a stopped standalone replica that has a doubt, or has none."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.liveness_marker import FOLDER, LivenessMarker, state_digest
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.keys.state_file import render_state
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS
from tests.support import fork_server
from tests.support.guard_homes import open_alone
from tests.support.guard_records import precommit, signed
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.operator import CHAIN
from tests.support.ports import free_port


def record_of(operator):
    return readable_record(operator.loaded().files.path)


@pytest.fixture
def rebooted(ready):
    """A replica whose watermark is at the end of height 5, and that has no liveness marker."""
    with closing(open_alone(ready.activate().files, Disk())) as guard:
        guard.raise_to(end_of(5), None)
    marker = FOLDER / f"cmkms-{record_of(ready).file_id.hex()}"
    marker.unlink(missing_ok=True)
    yield ready
    marker.unlink(missing_ok=True)


def vouch_for(operator):
    """Leave the liveness marker of a replica that has just stopped."""
    record = record_of(operator)
    with closing(LivenessMarker(record.file_id)) as marker:
        marker.write(record, SYSTEM_CLOCKS.monotonic())


@pytest.fixture
def intact(rebooted):
    vouch_for(rebooted)
    return rebooted


@pytest.fixture
def unproven(intact, tmp_path):
    """The same replica after it has imported another signer's state at height 6."""
    (file := tmp_path / "state.json").write_text('{"height": "6", "round": 0, "step": 3}')
    assert intact.at_home("state", "import", CHAIN, str(file)).code == 0
    return intact


def export(operator, *more):
    """Return the height, round and step in the exported state."""
    ran = operator.at_home("state", "export", *more)
    assert ran.code == 0, ran
    state = json.loads(ran.out)
    return HRS(int(state["height"]), state["round"], Step(state["step"]))


def refusal(operator, *more):
    """Return the reason for which an export is refused, twice in a row and without any effect."""
    before = state_digest(record_of(operator))
    first, second = (operator.refused("state", "export", *more) for _ in range(2))
    assert (second, state_digest(record_of(operator))) == (first, before)
    return first


class TestExport:
    def test_intact_replica_exports_its_watermark_and_stops(self, intact):
        assert export(intact) == end_of(5)
        assert record_of(intact).is_exported

    def test_repeated_export_is_refused(self, intact):
        export(intact)
        assert "already been exported" in refusal(intact)

    def test_export_after_a_reboot_is_refused(self, rebooted):
        assert "recorded everything up to height 5, but" in refusal(rebooted)

    def test_export_after_an_import_is_refused(self, unproven):
        assert "another signer has had the key" in refusal(unproven)

    def test_state_file_that_has_yet_to_be_applied_is_a_doubt(self, intact):
        loaded = intact.loaded()
        loaded.files.state_file.write_bytes(render_state(signed(precommit(7, chain=CHAIN), loaded.key)))
        assert "another signer has had the key" in refusal(intact)
        assert "precommit at 7/0" in refusal(intact, "--above", "6")

    def test_operator_can_name_the_bound_however_often(self, rebooted):
        rebooted.prepend(f'rpc = "http://127.0.0.1:{free_port()}"')
        assert [export(rebooted, "--above", str(height)) for height in (5, 9)] == [end_of(5), end_of(9)]
        assert record_of(rebooted).is_exported

    def test_bound_below_the_watermark_is_refused(self, rebooted):
        assert "specify a greater height" in refusal(rebooted, "--above", "4")

    def test_bound_that_is_no_height_is_refused(self, rebooted):
        assert "no chain has such a height" in refusal(rebooted, "--above", str(2**63))

    @pytest.mark.parametrize(("has_voted", "lowest"), [(False, HEIGHT - 1), (True, HEIGHT)])
    def test_bound_below_a_block_or_a_vote_that_an_endpoint_shows_is_refused(self, rebooted, has_voted, lowest):
        address = rebooted.loaded().key.address
        with sentry([address] if has_voted else [], address) as url:
            rebooted.prepend(f'rpc = "{url}"')
            assert f"reached height {lowest}" in refusal(rebooted, "--above", str(lowest - 1))
            assert export(rebooted, "--above", str(lowest)) == end_of(lowest)

    def test_state_that_tmkms_cannot_express_is_refused_before_signing_stops(self, rebooted):
        with closing(open_alone(rebooted.loaded().files, Disk())) as guard:
            guard.raise_to(HRS(6, 0, Step.PREVOTE), None)
        vouch_for(rebooted)
        assert "cannot express the prevote at 6/0" in refusal(rebooted, "--to", "tmkms")
        assert export(rebooted) == HRS(6, 0, Step.PREVOTE)

    def test_export_that_cannot_write_its_output_says_how_to_finish(self, intact):
        with Path("/dev/full").open("w") as full:
            failed = fork_server.run("state", "export", "--home", intact.home, stdout=full)
        assert (failed.returncode != 0, "again with --above 5" in failed.stderr) == (True, True)
        assert export(intact, "--above", "5") == end_of(5)

    @pytest.mark.parametrize("content", ['{"kind":2,"withheld":9}\n', "{"])
    def test_doubt_file_of_an_earlier_release_is_ignored(self, intact, content):
        export(intact)
        intact.loaded().files.path.with_name("doubt.json").write_text(content)
        assert intact.at_home("guard", "verify").code == 0
        assert "already been exported" in refusal(intact)
        assert export(intact, "--above", "9") == end_of(9)


def test_stopped_replica_takes_no_confirmation(rebooted):
    before = record_of(rebooted)
    assert "no replica is running" in rebooted.at_home("chain", "allow-height", CHAIN, "6", "--confirm", CHAIN).failed
    assert record_of(rebooted) == before
