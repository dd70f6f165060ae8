"""Crash safety: kill -9 never causes a double-sign, even during activation or a membership change."""

import pytest

from tests.process.faults.kills.campaign import ViolationError, campaign

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


async def test_killed_replicas_never_double_sign_and_keep_signing(tmp_path):
    tally = await campaign(tmp_path, 1, kills=100, seconds=300)
    assert tally["signatures"] > tally["kills"] > 10


async def test_judge_detects_disks_that_lose_writes(tmp_path):
    with pytest.raises(ViolationError):
        await campaign(tmp_path, 1, kills=500, seconds=300, forgets_after=60)
