"""When the backlog runs its jobs."""

from functools import partial

from cmkms.monitoring.backlog import BATCH_SECONDS, Backlog


def test_job_after_a_pause_runs_at_once_and_a_burst_runs_in_batches():
    now = 0.0
    done = []
    backlog = Backlog(lambda: now)
    done_after_each = []
    for number, pause in enumerate([0, 0.4, 0.4, 0.4, 2, 0.4]):
        now += pause * BATCH_SECONDS
        backlog.add(partial(done.append, number))
        done_after_each.append(len(done))
    assert done_after_each == [1, 1, 1, 4, 5, 5]

    backlog.flush()
    assert done == [*range(6)]


def test_flushing_nothing_does_not_delay_the_next_job():
    done = []
    backlog = Backlog(lambda: 0.0)
    backlog.flush()
    backlog.add(partial(done.append, 1))
    assert done == [1]
