"""Durability: no issued signature is forgotten when the power fails during signing.

Each campaign runs as a separate process (`python -m tests.process.faults.power`). The first request after each cut
conflicts with the highest issued signature. Two negative controls, a signer that does not sync and a drive that ignores
flushes, show that the cuts lose data and that the judge notices.
"""

import json
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.process.faults.power.__main__ import VIOLATED
from tests.support.power.isolation import NOT_HERE
from tests.support.provenance import record_result

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

WITHOUT_SYNC = "--without-sync"
LYING = ("--lying", "node-0")


def run(scenario, replicas, cuts, seed=1, options=()):
    """Run a campaign and return its counters, or skip the test if power failures cannot be simulated."""
    # Tie the campaign to this process, so that a hung test leaves nothing running.
    with_parent = ["setpriv", "--pdeathsig", "KILL"] if shutil.which("setpriv") else []
    words = ["--scenario", scenario, "--replicas", str(replicas), "--cuts", str(cuts), "--seed", str(seed), *options]
    command = [*with_parent, sys.executable, "-m", "tests.process.faults.power", *words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode == NOT_HERE:
        pytest.skip(done.stderr.strip())
    assert done.returncode in {0, VIOLATED}, done.stderr
    return json.loads(done.stdout)


def holds(found, cuts):
    """Assert that every cut lost unsynced data, none caused a violation, and signing resumed after each."""
    assert found["violations"] == []
    assert found["cuts"] == cuts
    assert found["unsynced_lost"] >= cuts, "each cut takes at least one write that nobody synced"
    assert found["fuses_blown"] == 0, "a cut of power alone blows no fuse"
    assert found["refused"] + found["held"] == cuts
    assert found["signatures"] > 2 * cuts


@pytest.mark.parametrize(
    ("scenario", "replicas", "cuts", "seed"),
    [("all", 1, 34, 1), ("one-of-three", 3, 8, 2), ("all", 3, 8, 3)],
)
def test_conflicting_block_is_not_signed_after_power_cut(scenario, replicas, cuts, seed):
    holds(run(scenario, replicas, cuts, seed), cuts)


@pytest.mark.proof
@pytest.mark.timeout(6 * 3600)
def test_thousand_power_cuts_cause_no_violation():
    campaigns = {
        "a replica alone": ("all", 1, 600, 4),
        "one of three": ("one-of-three", 3, 200, 5),
        "all three at once": ("all", 3, 200, 6),
    }
    with ThreadPoolExecutor(len(campaigns)) as pool:  # They spend most of their time waiting.
        found = dict(zip(campaigns, pool.map(lambda campaign: run(*campaign), campaigns.values()), strict=True))
    total = {name: sum(part[name] for part in found.values()) for name in found["one of three"] if name != "violations"}
    violations = [violation for part in found.values() for violation in part["violations"]]
    for what, (_, _, cuts, _) in campaigns.items():
        holds(found[what], cuts)
    record_result("power.json", {**total, "violations": violations, "parts": found})


@pytest.mark.parametrize(
    ("scenario", "replicas", "broken"),
    [
        ("all", 1, [WITHOUT_SYNC]),
        ("all", 3, [WITHOUT_SYNC]),
        ("one-of-three", 3, [WITHOUT_SYNC]),
        # docs/SAFETY.md assumes that fdatasync works; cmkms cannot enforce it.
        ("all", 1, LYING),
    ],
    ids=["alone", "all three", "one of three and one that was absent", "a drive that only says that it flushed"],
)
def test_judge_detects_disk_that_does_not_sync(scenario, replicas, broken):
    """Such a guard skips the requested height, so the judge has to find the loss in the guard file itself."""
    violations = run(scenario, replicas, cuts=4, options=broken)["violations"]
    assert any("was released, the guards' files hold" in violation for violation in violations), violations


def test_peers_detect_replica_whose_disk_ignores_flushes():
    found = run("liar", replicas=3, cuts=1, options=LYING)
    # If only one of the other replicas is ready by then, the request is held for the third guard.
    assert (found["violations"], found["fuses_blown"], found["refused"] + found["held"]) == ([], 1, 1)
