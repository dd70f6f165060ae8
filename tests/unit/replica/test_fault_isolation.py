"""The crash policy: a bug that interrupts a guard terminates the process, and other errors are only reported."""

import pytest

from cmkms.core.errors import CmkmsError, DiskError, GuardBugError, GuardInvariantError
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.record_file import LowersWatermarkError
from cmkms.daemon.faults import ChainErrors, Faults
from cmkms.monitoring.logs import Log
from tests.sim.guard.harness import GuardHarness, disk_error
from tests.support.guard_records import hrs, precommit, request
from tests.support.votes import CHAIN

UPDATES = {
    "accept": lambda guard: guard.accept(request(precommit(6))),
    "raise_to": lambda guard: guard.raise_to(hrs(6, 0, 3), None),
    "transfer_custody": lambda guard: guard.transfer_custody(Holder.EXPORTED),
}


@pytest.fixture
def harness():
    return GuardHarness(hrs(5, 0, 3), precommit(5))


def is_fatal(error):
    fatal = []
    Faults(Log(), fatal.append).report(CHAIN, error)
    return fatal == [error]


@pytest.mark.parametrize("update", UPDATES.values(), ids=UPDATES)
def test_bug_during_a_write_is_fatal(harness, update):
    bug = harness.disk.sync_error = ZeroDivisionError("a secret")
    with pytest.raises(GuardBugError, match="ZeroDivisionError in Guard") as raised:
        update(harness.guard)
    assert raised.value.__cause__ is bug
    assert "a secret" not in str(raised.value)
    assert not isinstance(raised.value, CmkmsError)
    assert is_fatal(raised.value)


def test_broken_invariant_in_a_guard_is_fatal(harness):
    with pytest.raises(GuardInvariantError, match="already belongs") as raised:
        harness.guard.bind((), UNKNOWN)
    assert is_fatal(raised.value)


def test_refusal_by_a_guard_is_not_fatal(harness):
    with pytest.raises(LowersWatermarkError) as raised:
        harness.guard.raise_to(hrs(4), None)
    assert not is_fatal(raised.value)


def test_disk_failure_in_a_guard_is_not_fatal(harness):
    harness.disk.sync_error = disk_error()
    with pytest.raises(DiskError) as raised:
        UPDATES["raise_to"](harness.guard)
    assert not is_fatal(raised.value)


def test_bug_outside_a_guard_is_not_fatal():
    assert not is_fatal(ZeroDivisionError())


def test_bug_while_opening_a_guard_affects_only_its_chain(harness):
    errors = ChainErrors()
    harness.disk.sync_error = ZeroDivisionError()
    with errors.catching(CHAIN):
        UPDATES["raise_to"](harness.guard)
    assert "internal error" in str(errors[CHAIN])
