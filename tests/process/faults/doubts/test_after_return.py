"""No command gets the doubtful vote signed after a reclaim or an import, unless it asks for that confirmation."""

import pytest

from tests.process.faults.doubts.procedure import check_use
from tests.process.faults.doubts.starts import imported, reclaimed
from tests.process.faults.doubts.uses import USES


@pytest.mark.slow
@pytest.mark.parametrize("use", USES.values(), ids=USES)
@pytest.mark.parametrize("start", [reclaimed, imported])
async def test_doubt_ends_only_with_a_confirmation(tmp_path, start, use):
    await check_use(tmp_path, start, use)
