"""Rate limiting of repeated log events."""

from cmkms.monitoring.repeat_filter import BURST, REFILL_SECONDS, REPEAT_SECONDS, RepeatFilter


def test_repeated_event_is_logged_later_with_its_count():
    repeats = RepeatFilter()
    times = (0.0, 1.0, REPEAT_SECONDS - 0.1, REPEAT_SECONDS)
    assert [repeats.should_log("refused", now) for now in times] == [1, 0, 0, 4]
    assert repeats.should_log("closed", REPEAT_SECONDS) == 1


def test_only_a_logged_event_can_be_resolved():
    repeats = RepeatFilter()
    assert not repeats.resolve()
    repeats.should_log("refused", 0.0)
    assert repeats.resolve()
    assert not repeats.resolve()
    assert repeats.should_log("refused", 1.0) == 1


def test_flapping_events_stay_within_a_budget():
    repeats = RepeatFilter()
    reported = 0
    for now in range(3600):
        reported += bool(repeats.should_log("closed" if now % 2 else "refused", now))
        reported += bool(repeats.resolve())
    assert reported <= 2 * (BURST + 3600 / REFILL_SECONDS)
