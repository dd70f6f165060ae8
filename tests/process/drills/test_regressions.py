"""Regression drills for bugs that appear only with real processes."""

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "sequence",
    [
        pytest.param("--start whole --seed 382 replace rotate restore", id="restored-without-the-new-members"),
        pytest.param("--start shares --seed 526 grow shrink restore", id="restored-after-its-peers-have-left"),
        pytest.param("--start whole rotate replace", id="new-host-has-only-the-rotated-key"),
        pytest.param("--start shares replace-before-fork", id="new-host-joins-both-sides-of-a-fork"),
        pytest.param("--start whole rotate restore hard-fork rotate", id="restored-key-of-a-removed-chain"),
        pytest.param("--start relay --seed 0 refused-rotation", id="relay-with-former-members"),
        pytest.param("--start whole --seed 0 prepare move-to-kms replace", id="new-host-with-pending-key-in-aws-kms"),
        pytest.param("--start secrets hand-over grow", id="new-key-servers-cannot-verify-a-former-developer"),
        pytest.param("--start secrets delist upgrade", id="revoked-under-the-previous-release"),
        pytest.param("--start secrets outlive-revocation", id="revocation-outlives-every-host"),
        pytest.param("--start relay compromise", id="removed-replica-keeps-asking-for-signatures"),
        pytest.param("--start openbao --seed 226 replace-before-fork add-consumer", id="activation-after-a-list-edit"),
    ],
)
def test_regression_sequence_passes(sequence, request):
    command = [sys.executable, "-m", "tests.process.drills", *sequence.split()]
    result = subprocess.run(command, cwd=request.config.rootpath, capture_output=True, text=True, check=False)
    assert result.stdout.splitlines()[-1].startswith("1 passed, 0 failed"), result.stdout
