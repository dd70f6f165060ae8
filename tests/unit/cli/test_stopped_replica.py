"""`state export` and `chain allow-height` on a stopped standalone replica that has a doubt, or has none."""

import json
from contextlib import closing

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.liveness_marker import FOLDER, LivenessMarker
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.hrs import end_of
from cmkms.keys.state_file import render_state
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS
from cmkms.replica.home.guard_recovery import block_heights
from tests.support.guard_records import precommit, signed
from tests.support.operator import CHAIN
from tests.support.ports import free_port
from tests.support.sentry_rpc import HEIGHT, sentry

FAR = 50_000_000


def record_of(operator):
    return readable_record(operator.loaded().files.path)


@pytest.fixture
def rebooted(ready):
    """A replica whose watermark is at the end of height 5, and that has no liveness marker."""
    block_heights(ready.activate().files, Disk(), 5)
    marker = FOLDER / f"cmkms-{record_of(ready).file_id.hex()}"
    marker.unlink(missing_ok=True)
    yield ready
    marker.unlink(missing_ok=True)


@pytest.fixture
def intact(rebooted):
    record = record_of(rebooted)
    with closing(LivenessMarker(record.file_id)) as marker:
        marker.write(record, SYSTEM_CLOCKS.monotonic())
    return rebooted


@pytest.fixture
def unproven(intact, tmp_path):
    """The same replica after it has imported another signer's state at height 6."""
    (file := tmp_path / "state.json").write_text('{"height": "6", "round": 0, "step": 3}')
    assert intact.at_home("state", "import", CHAIN, str(file)).code == 0
    return intact


def export(operator, *more):
    """Return the height in the exported state, and the advice."""
    ran = operator.at_home("state", "export", *more)
    assert ran.code == 0, ran
    return int(json.loads(ran.out)["height"]), ran.err


class TestExport:
    def test_repeated_export_without_a_doubt_is_the_same(self, intact):
        intact.prepend(f'rpc = "http://127.0.0.1:{free_port()}"')
        height, advice = first = export(intact)
        assert (height, "WARNING" in advice) == (5, False)
        assert [export(intact), export(intact)] == [first, first]

    def test_repeated_export_after_a_reboot_blocks_the_next_height(self, rebooted):
        rebooted.prepend(f'rpc = "http://127.0.0.1:{free_port()}"')
        height, advice = first = export(rebooted)
        assert (height, "a new block above height 6" in advice) == (6, True)
        assert export(rebooted) == first

    def test_export_blocks_the_height_in_progress(self, rebooted):
        with sentry([], rebooted.loaded().key.address, others=9) as url:
            rebooted.prepend(f'rpc = "{url}"')
            assert export(rebooted)[0] == HEIGHT

    @pytest.mark.parametrize(("has_voted", "blocked"), [(False, HEIGHT - 1), (True, HEIGHT)])
    def test_export_blocks_only_known_votes_if_the_chain_needs_the_key(self, rebooted, has_voted, blocked):
        address = rebooted.loaded().key.address
        with sentry([address] if has_voted else [], address) as url:
            rebooted.prepend(f'rpc = "{url}"')
            height, advice = export(rebooted)
        assert (height, "leaves the next vote open" in advice) == (blocked, True)

    def test_repeated_export_without_a_sentry_only_warns(self, rebooted):
        height, advice = first = export(rebooted)
        assert (height, "WARNING" in advice) == (5, True)
        assert export(rebooted) == first

    def test_repeated_export_remembers_that_the_guard_was_unproven(self, unproven):
        assert [export(unproven)[0], export(unproven)[0]] == [7, 7]

    def test_unreadable_doubt_counts_as_a_doubt(self, intact):
        export(intact)
        intact.loaded().files.doubt_file.write_text("{")
        assert export(intact)[0] == 6

    def test_state_file_that_has_yet_to_be_applied_is_a_doubt(self, intact):
        loaded = intact.loaded()
        loaded.files.state_file.write_bytes(render_state(signed(precommit(7, chain=CHAIN), loaded.key)))
        assert export(intact)[0] == 8


class TestAllowHeight:
    def test_raised_limit_is_not_reported_as_a_confirmation(self, rebooted):
        ran = rebooted.at_home("chain", "allow-height", CHAIN, str(FAR))
        assert (ran.code, "No height was confirmed" in ran.err) == (0, True)
        assert record_of(rebooted).allowed_height > FAR

    def test_unproven_guard_must_be_running_to_take_a_confirmation(self, unproven):
        before = record_of(unproven)
        assert "Start the replicas" in unproven.refused("chain", "allow-height", CHAIN, "7", "--confirm", CHAIN)
        assert record_of(unproven) == before

    @pytest.mark.parametrize("height", [6, FAR])
    def test_exported_key_must_be_reclaimed_first(self, intact, height):
        export(intact)
        assert "cmkms cluster activate" in intact.refused("chain", "allow-height", CHAIN, str(height))

    def test_large_jump_raises_the_watermark_of_an_unproven_guard_and_keeps_its_doubt(self, unproven):
        assert unproven.at_home("chain", "allow-height", CHAIN, str(FAR), "--confirm", CHAIN).code == 0
        record = record_of(unproven)
        assert (record.hrs, record.is_unproven, record.is_imported) == (end_of(FAR - 5_000_000), True, True)

    def test_watermark_is_raised_only_after_a_confirmation(self, unproven):
        assert "--confirm" in unproven.at_home("chain", "allow-height", CHAIN, str(FAR)).failed
        assert record_of(unproven).hrs.height == 6
