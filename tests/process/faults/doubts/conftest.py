import pytest

from tests.process.faults.doubts.halted_chain import halted_site

# The checks live in helper modules, whose failed assertions would otherwise show no values.
pytest.register_assert_rewrite(
    "tests.process.faults.doubts.procedure", "tests.process.faults.doubts.starts", "tests.process.faults.doubts.uses"
)


@pytest.fixture
async def site(tmp_path):
    async with halted_site(tmp_path) as site:
        await site.create()
        yield site
