"""Run the adversary against the safety core for as many seeds as time allows."""

import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from itertools import count, islice
from pathlib import Path

import pytest

from cmkms.core import key
from tests.sim.core.adversary import Adversary
from tests.sim.core.machines import DoubleSignError
from tests.sim.core.seeded_bugs import MISTAKES

SIZES = (3, 5, 3, 1)
STEPS = 1500
MEMORY = Path("/dev/shm")  # noqa: S108 - these files need not survive a power failure
_AT_ONCE = 25


def live(seed):
    """Run one seed, and return its event counts and a description of any double-sign."""
    with tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as folder:
        life = Adversary(Path(folder), seed, SIZES[seed % len(SIZES)])
        try:
            life.live(STEPS)
        except DoubleSignError as error:
            return life.seen, f"seed {seed}: {error}"
        finally:
            life.stop()
    return life.seen, ""


def _live_some(first):
    seen = Counter()
    wrong = []
    for seed in range(first, first + _AT_ONCE):
        more, why = live(seed)
        seen.update(more)
        wrong += [why] if why else []
    return seen, wrong


def search(seconds, jobs, first=0):
    """Yield the number of runs, the event counts and any double-signs for each batch of seeds."""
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
    """Inject one seeded bug into the core for the duration of the context."""
    with pytest.MonkeyPatch.context() as product:
        key._guard_file_ids.cache_clear()
        MISTAKES[name](product)
        try:
            yield
        finally:
            key._guard_file_ids.cache_clear()


def hunt(name, seconds):
    """Return the first seed for which this bug causes a double-sign, or None after `seconds` of CPU time."""
    end = time.process_time() + seconds
    with made(name):
        for seed in count():
            if time.process_time() > end:
                return None
            if live(seed)[1]:
                return seed
    return None
