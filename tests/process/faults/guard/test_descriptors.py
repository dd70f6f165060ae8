"""A guard whose descriptor was closed by mistake neither acknowledges a vote nor harms the number's next owner."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from cmkms.config.home import HomeLock
from cmkms.core.guard.decide import RefusedBecause
from tests.process.faults.guard.homes import STORED, ask, started
from tests.support.guard_records import make_guard_files


def descriptor_of(path):
    (number,) = [int(link.name) for link in Path("/proc/self/fd").iterdir() if link.resolve() == path.resolve()]
    return number


@pytest.fixture
def files(tmp_path):
    return make_guard_files(tmp_path)


@pytest.fixture
def other(tmp_path):
    with (tmp_path / "other").open("w+b") as file:
        yield file


def test_guard_does_not_write_to_or_close_the_file_that_took_its_descriptor(files, other):
    with closing(started(files, never_signed=True)) as guard:
        number = os.dup2(other.fileno(), descriptor_of(files.path))
        assert ask(guard, STORED).because is RefusedBecause.DISABLED
    assert os.fstat(number).st_size == 0
    os.close(number)


def test_guard_does_not_acknowledge_a_vote_if_it_loses_its_descriptor_before_the_sync(files, other, monkeypatch):
    with closing(started(files, never_signed=True)) as guard:
        number = descriptor_of(files.path)
        monkeypatch.setattr(os, "fdatasync", lambda _: os.dup2(other.fileno(), number))
        assert ask(guard, STORED).because is RefusedBecause.DISABLED
    os.close(number)


@pytest.mark.parametrize("kind", ["guard", "home lock"])
def test_second_close_leaves_the_next_owner_of_the_number_alone(files, other, kind):
    owner = started(files, never_signed=True) if kind == "guard" else HomeLock(files.home, "a test")
    number = descriptor_of(files.path if kind == "guard" else files.home.lock_file)
    owner.close()
    os.dup2(other.fileno(), number)
    owner.close()
    assert os.path.sameopenfile(number, other.fileno())
    os.close(number)
