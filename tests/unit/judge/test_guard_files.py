"""The judge's guard file checks: it reads the newest intact record and requires a majority to be up to date."""

from dataclasses import replace

import pytest

from judge.guard_files import check_guards, read_watermark
from tests.unit.judge.exchanges import CHAIN as HAND_MADE
from tests.unit.judge.exchanges import exchange, precommit, prevote, sign_bytes
from tests.unit.judge.guard_file import Record, blank, guard_file

OLD = Record(sequence=6, height=5, step=2, sign_bytes=b"old")
NEW = Record(sequence=7, height=5, round=1, step=3, sign_bytes=b"new", flags=1 | 4)


def test_highest_sequence_wins_in_either_slot():
    assert read_watermark(guard_file(OLD, NEW)) == read_watermark(guard_file(NEW, OLD))


@pytest.mark.parametrize("block", [2, 3])
def test_one_copy_of_the_newest_record_is_enough(block):
    found = read_watermark(blank(guard_file(OLD, NEW), block))

    assert found.sequence == 7


def test_older_record_is_read_if_both_copies_are_lost():
    found = read_watermark(blank(guard_file(OLD, NEW), 2, 3))

    assert found.sequence == 6


def test_any_changed_byte_invalidates_a_record():
    for byte in range(512):
        record = bytearray(NEW.encoded())
        record[byte] ^= 1

        assert read_watermark(guard_file(bytes(record))) is None, f"byte {byte}"


class TestMajorityCheck:
    """The highest issued signature must be covered by a majority of the guard files."""

    SEEN = (exchange((0, 1), prevote(4)), exchange((2, 3), precommit(5)), exchange((4, 5), prevote(5)))
    HOLDS = Record(height=5, step=3, sign_bytes=sign_bytes(precommit(5)), chain=HAND_MADE.encode())

    def disks(self, *records):
        """Return a guard file with a unique file ID for each record, or None for a missing one."""
        return {
            f"node-{number}": None if record is None else guard_file(replace(record, nonce=bytes([number] * 16)))
            for number, record in enumerate(records)
        }

    @pytest.mark.parametrize(
        "second",
        [
            pytest.param(HOLDS, id="the same bytes"),
            pytest.param(replace(HOLDS, step=0, sign_bytes=b"", height=6), id="above"),
            pytest.param(replace(HOLDS, sign_bytes=b"", flags=1 | 2), id="a seal"),
            pytest.param(replace(HOLDS, generation=2, flags=0), id="moved to another roster"),
        ],
    )
    def test_two_of_three_are_enough(self, second):
        behind = replace(self.HOLDS, height=4, step=2)

        assert check_guards(self.disks(self.HOLDS, second, behind), self.SEEN) == []

    @pytest.mark.parametrize(
        "others",
        [
            pytest.param((replace(HOLDS, height=4), replace(HOLDS, height=4)), id="two below"),
            pytest.param((replace(HOLDS, step=2), replace(HOLDS, step=1)), id="two at earlier steps"),
            pytest.param((replace(HOLDS, sign_bytes=b"other"),) * 2, id="two over other bytes"),
            pytest.param((None, None), id="two lost"),
            pytest.param((replace(HOLDS, magic=b"????????"), None), id="one rotten, one lost"),
            pytest.param((replace(HOLDS, height=4, step=3, sign_bytes=b"", flags=1 | 2),) * 2, id="two sealed too low"),
        ],
    )
    def test_one_of_three_is_not_enough(self, others):
        (sentence,) = check_guards(self.disks(self.HOLDS, *others), self.SEEN)

        assert "5/0/3" in sentence
        assert "1 of 3" in sentence

    def test_copied_file_counts_as_one_guard(self):
        copy = guard_file(self.HOLDS)

        assert check_guards({"node-0": copy, "node-1": copy, "node-2": None}, self.SEEN) != []
