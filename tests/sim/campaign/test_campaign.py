"""Short fault campaigns that check for double-signs, timely responses, recovery and determinism.

A failing test shows its seed, and `make sim SEED=...` reproduces the run.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.campaign import run_seed
from tests.sim.campaign.plan import replicas_of
from tests.sim.campaign.sweep import run_alone

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("seed", range(1001, 1004))
def test_short_campaign_has_no_violations(tmp_path, seed):
    outcome = run_seed(seed, tmp_path, replicas=replicas_of(seed), seconds=8.0)
    assert not outcome.violations, outcome.story


@pytest.mark.parametrize("seed", range(1, 6))
def test_short_standalone_campaign_has_no_violations(tmp_path, seed):
    outcome = run_seed(seed, tmp_path, replicas=1, seconds=15.0)
    assert not outcome.violations, outcome.story


@pytest.mark.slow
def test_trace_is_independent_of_python_hash_seed():
    program = "from tests.sim.campaign.sweep import run_alone; print(run_alone(1003, seconds=3.0).digest)"
    command = [sys.executable, "-c", program]
    elsewhere = subprocess.run(
        command, cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": "1"}, check=True, capture_output=True
    )
    assert elsewhere.stdout.decode().strip() == str(run_alone(1003, seconds=3.0).digest)


def test_longer_run_of_same_seed_starts_with_same_trace(tmp_path):
    stories = []
    for seconds in (3.0, 4.0):
        folder = tmp_path / str(seconds)
        folder.mkdir()
        stories.append(run_seed(1005, folder, seconds=seconds, lines=1_000_000).story)
    short, long = stories
    same = next((at for at, (one, other) in enumerate(zip(short, long, strict=False)) if one != other), len(short))
    assert float(long[same].split()[0]) > 5.5
