"""Runs lives of the core with lies around it, one after the other, as many as there is time for."""

import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from itertools import count, islice
from pathlib import Path

import pytest

from cmkms.core import key
from tests.sim.core.machines import SignedTwiceError
from tests.sim.core.mistakes import MISTAKES
from tests.sim.core.outside import Outside

SIZES = (3, 5, 3, 1)
STEPS = 1500
MEMORY = Path("/dev/shm")  # noqa: S108 - what is lost with the power is no matter here
_AT_ONCE = 25


def live(seed):
    """Run one life. Returns what was seen in it, and what went wrong."""
    with tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as folder:
        life = Outside(Path(folder), seed, SIZES[seed % len(SIZES)])
        try:
            life.live(STEPS)
        except SignedTwiceError as error:
            return life.seen, f"seed {seed}: {error}"
        finally:
            life.stop()
    return life.seen, ""


def _live_some(first):
    seen, wrong = Counter(), []
    for seed in range(first, first + _AT_ONCE):
        more, why = live(seed)
        seen.update(more)
        wrong += [why] if why else []
    return seen, wrong


def search(seconds, jobs, first=0):
    """Yield the number of lives, what was seen in them, and each double signature."""
    end = time.monotonic() + seconds
    with ProcessPoolExecutor(jobs) as pool:
        starts = count(first, _AT_ONCE)
        running = [pool.submit(_live_some, start) for start in islice(starts, jobs)]
        while running:
            seen, wrong = running.pop(0).result()
            yield _AT_ONCE, seen, wrong
            if time.monotonic() < end:
                running.append(pool.submit(_live_some, next(starts)))


@contextmanager
def made(name):
    """Make one mistake in the core."""
    with pytest.MonkeyPatch.context() as product:
        key._guard_nonces.cache_clear()
        MISTAKES[name](product)
        try:
            yield
        finally:
            key._guard_nonces.cache_clear()


def hunt(name, seconds):
    """Search for a life in which this mistake causes a double signature. Returns its seed, or None."""
    end = time.monotonic() + seconds
    with made(name):
        for seed in count():
            if time.monotonic() > end:
                return None
            if live(seed)[1]:
                return seed
    return None
