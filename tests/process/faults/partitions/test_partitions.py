"""Hangs, network partitions and slow disks on three hosts: the cluster never double-signs and always recovers.

This runs a sample of the cases in `python -m tests.process.faults.partitions.liveness`.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.network.namespaces import why_not

REPOSITORY = Path(__file__).resolve().parents[4]
CASES = (
    *("leader-killed-at-node", "leader-frozen", "leader-cut-off", "leader-cut-from-replicas-at-node", "leader-deaf"),
    *("leader-and-nodes-replica-apart", "replicas-all-apart", "leader-disk-hangs-3s", "weather"),
)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_faults_cause_no_double_sign_and_no_halt(tmp_path):
    if lacking := why_not(sys.executable):
        pytest.skip(lacking)
    cases = [part for case in CASES for part in ("--case", case)]
    report = tmp_path / "liveness.json"
    command = [
        sys.executable,
        "-m",
        "tests.process.faults.partitions.liveness",
        "--times",
        "1",
        "--json",
        report,
        *cases,
    ]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    measured = json.loads(report.read_text())["cases"]
    assert {case: len(faults) for case, faults in measured.items()} == dict.fromkeys(CASES, 1)
