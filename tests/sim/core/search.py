"""Run the adversary against the safety core for as many seeds as time allows."""

import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from itertools import count, islice
from pathlib import Path

from tests.sim.core.adversary import Adversary
from tests.sim.core.machines import DoubleSignError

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
