"""No command gets the doubtful vote signed after a reboot, unless it asks the operator to confirm that height."""

import pytest

from tests.process.faults.doubts.procedure import check_use, half_of_the_uses
from tests.process.faults.doubts.starts import rebooted


@pytest.mark.parametrize("use", half_of_the_uses(0))
async def test_doubt_ends_only_with_a_confirmation(tmp_path, use):
    await check_use(tmp_path, rebooted, use)
