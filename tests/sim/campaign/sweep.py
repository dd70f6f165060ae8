"""Run many seeds in parallel and total their results for the documentation.

The totals depend only on the seeds and the code, not on timing or hardware.
"""

import gc
import json
import multiprocessing
import os
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.sim.campaign.plan import replicas_of
from tests.sim.campaign.run import run_seed
from tests.support.provenance import provenance

_IN_MEMORY = next((str(folder) for folder in (Path("/dev/shm"),) if os.access(folder, os.W_OK)), None)  # noqa: S108
"""A memory-backed directory, if available, so that the simulation never waits for a real disk."""


def run_alone(seed, *, replicas=None, seconds=30.0, without=(), **more):
    """Run one seed in its own temporary directory."""
    with tempfile.TemporaryDirectory(prefix="cmkms-simulation-", dir=_IN_MEMORY) as folder:
        size = replicas or replicas_of(seed)
        try:
            # Collecting garbage only once, at the end, and skipping older objects saves about 20% of the run time.
            gc.disable()
            gc.freeze()
            return run_seed(seed, Path(folder), replicas=size, seconds=seconds, without=without, **more)
        finally:
            gc.collect()
            gc.unfreeze()
            gc.enable()


def sweep(
    seeds,
    *,
    jobs,
    replicas=None,
    seconds=30.0,
    without=(),
):
    """Run up to `jobs` seeds in parallel and yield their outcomes in seed order."""
    job = partial(run_alone, replicas=replicas, seconds=seconds, without=tuple(without))
    if jobs == 1:
        yield from map(job, seeds)
        return
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as pool:
        yield from pool.map(job, seeds)


@dataclass
class Totals:
    """Totals across seeds. `failed` maps each failing seed to its violations."""

    replicas: int | None
    seconds: float
    without: tuple[str, ...] = ()
    seeds: list[int] = field(default_factory=list)
    simulated: float = 0.0
    signed: int = 0
    requests: int = 0
    answers: int = 0
    refused: int = 0
    strain: float = 0.0
    faults: Counter[str] = field(default_factory=Counter)
    seen: Counter[str] = field(default_factory=Counter)
    failed: dict[int, list[str]] = field(default_factory=dict)

    def add(self, outcome):
        self.seeds.append(outcome.seed)
        self.simulated += outcome.simulated
        self.signed += outcome.signed
        self.requests += outcome.requests
        self.answers += outcome.answers
        self.refused += outcome.refused
        self.strain = max(self.strain, outcome.strain)
        self.faults.update(outcome.faults)
        self.seen.update(outcome.seen)
        if outcome.violations:
            self.failed[outcome.seed] = list(outcome.violations)

    def write(self, path):
        """Write the totals to `path` as JSON, atomically."""
        draft = path.with_suffix(".draft")
        draft.write_text(json.dumps(self.as_json(path), indent=2) + "\n", encoding="utf-8")
        draft.replace(path)

    def as_json(self, path):
        first = min(self.seeds, default=0)
        last = max(self.seeds, default=0)
        options = "".join(
            (
                f" REPLICAS={self.replicas}" if self.replicas else "",
                f" WITHOUT={','.join(self.without)}" if self.without else "",
            )
        )
        return {
            **provenance("simulation.json"),
            "command": f"make sim SEEDS={first}-{last} SECONDS={self.seconds:g}{options} OUT={path}",
            "seeds": len(self.seeds),
            "replicas": self.replicas or "every fourth seed five, the others three",
            "simulated_seconds_under_faults_each": self.seconds,
            "simulated_hours": round(self.simulated / 3600, 2),
            "requests": self.requests,
            "answers": self.answers,
            "refused": self.refused,
            "places_signed": self.signed,
            "seen": dict(sorted(self.seen.items())),
            "faults": dict(sorted(self.faults.items())),
            "faults_in_all": sum(self.faults.values()),
            "most_of_the_time_for_an_answer_that_one_took": round(self.strain, 3),
            "violations": sum(len(found) for found in self.failed.values()),
            "failed_seeds": {str(seed): found for seed, found in self.failed.items()},
        }
