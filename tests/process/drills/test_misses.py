"""Inject each of the drills' faults, of which a drill itself picks only one."""

import pytest

from tests.process.drills import checks, misses
from tests.process.drills.homes import set_up
from tests.process.drills.layout import STARTS
from tests.process.drills.program import program_at
from tests.process.drills.site import Site


@pytest.mark.slow
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    ("start", "cause"),
    [
        ("aws-kms", "key-store"),
        *((start, cause) for start in ("shares", "relay") for cause in misses.FAULTS if cause != "key-store"),
    ],
)
async def test_every_replica_names_the_fault_and_recovers(start, cause, request, tmp_path_factory):
    program = program_at(request.config.rootpath)
    site = Site(tmp_path_factory.mktemp("drill"), STARTS[start], program, program)
    try:
        await set_up(site)
        await checks.settle(site)
        await checks.check_signing(site, "at first")
        await misses.inject(site, site.main, cause)
    finally:
        await site.close()
