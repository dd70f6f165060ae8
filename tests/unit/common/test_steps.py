"""Long work shares the event loop: other callbacks run between its slices."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from cmkms.common.pacer import SLICE_SECONDS, paced
from cmkms.common.steps import as_steps, finish


def work(events, steps):
    for _ in range(steps):
        events.append("step")
        time.sleep(SLICE_SECONDS)
        yield
    return "result"


async def test_waiting_callback_runs_once_the_first_slice_is_used_up():
    events = []
    asyncio.get_running_loop().call_soon(events.append, "vote")
    assert await paced(work(events, 3)) == "result"
    assert events == ["step", "vote", "step", "step"]


async def test_work_needs_few_turns_of_an_overloaded_loop(monkeypatch):
    now = 0.0
    turns = 0
    monkeypatch.setattr("cmkms.common.pacer.time", SimpleNamespace(perf_counter=lambda: now))

    def report():
        nonlocal now
        for _ in range(250):
            now += 0.002
            yield

    reporting = asyncio.create_task(paced(report()))
    while not reporting.done():
        now += 0.1
        turns += 1
        await asyncio.sleep(0)
    assert turns < 15


async def test_error_in_a_later_step_reaches_the_caller():
    def failing():
        yield from work([], 2)
        raise LookupError

    with pytest.raises(LookupError):
        await paced(failing())


def test_plain_result_and_steps_are_interchangeable():
    assert finish(as_steps("result")) == finish(as_steps(work([], 2))) == "result"
