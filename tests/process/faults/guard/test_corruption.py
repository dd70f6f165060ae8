"""Corruption of a real guard file, truncated to every length and damaged at every byte.

The guard must either recover the correct watermark or refuse to sign.
"""

import random
from collections import Counter
from contextlib import closing
from itertools import product

import pytest
from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.core.guard.decide import Conflict, Refused
from cmkms.core.guard.record_file import BLOCK_BYTES, FILE_BYTES, survey
from cmkms.core.guard.record_format import RECORD_BYTES, encode_record
from cmkms.core.guard.roster_id import NO_ROSTER, RosterId
from tests.process.faults.guard.homes import DISK, accept, ask
from tests.support.guard_homes import ACTIVATED, kind_of, open_offline
from tests.support.guard_records import CLOCKS, hrs, make_guard_files, precommit, record

STORED = precommit(52)


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A guard that has accepted heights 50, 51 and 52."""
    files = make_guard_files(tmp_path_factory.mktemp("home"))
    accept(files, precommit(50), precommit(51), STORED, never_signed=True)
    return files


@pytest.fixture(scope="module")
def sound(home):
    return home.path.read_bytes()


@pytest.fixture(scope="module")
def newest(sound):
    found = survey(sound)
    assert (found.corruption, found.damage) == (None, ())
    assert found.highest.sign_bytes == STORED
    return found.highest


def judge(data, newest):
    """Classify a damaged file, asserting that it is either unrecoverable or yields the correct newest record."""
    found = survey(data)
    if found.corruption or found.highest is None:
        assert found.corruption
        return "rotten"
    assert found.highest == newest
    return "damaged" if found.damage else "sound"


def test_file_of_wrong_length_is_refused(sound, newest):
    for length in range(FILE_BYTES):
        assert judge(sound[:length], newest) == "rotten"
    for longer in (1, 512, FILE_BYTES):
        assert judge(sound + bytes(longer), newest) == "rotten"


def test_bit_flip_damages_at_most_one_copy(sound, newest):
    generator = random.Random(1)
    for offset in range(FILE_BYTES):
        data = bytearray(sound)
        data[offset] ^= 1 << generator.randrange(8)
        in_a_record = offset % BLOCK_BYTES < RECORD_BYTES
        assert judge(bytes(data), newest) == ("damaged" if in_a_record else "sound")


@pytest.mark.parametrize("slot", [0, 1])
def test_two_damaged_copies_of_one_slot_disable_the_guard(sound, newest, slot):
    data = bytearray(sound)
    for block in (2 * slot, 2 * slot + 1):
        data[block * BLOCK_BYTES + 40] ^= 1
    assert judge(bytes(data), newest) == "rotten"


def test_reordered_blocks_are_never_read_as_an_older_state(sound, newest):
    blocks = [sound[start : start + BLOCK_BYTES] for start in range(0, FILE_BYTES, BLOCK_BYTES)]
    for order in product(range(4), repeat=4):
        judge(b"".join(blocks[index] for index in order), newest)


@pytest.mark.parametrize("seed", range(40))
def test_startup_with_damaged_file_keeps_watermark_or_disables_guard(home, sound, seed, tmp_path):
    generator = random.Random(seed)
    data = bytearray(sound)
    for _ in range(generator.randrange(1, 4)):
        data[generator.randrange(4) * BLOCK_BYTES + generator.randrange(RECORD_BYTES)] ^= 1 << generator.randrange(8)
    if seed % 5 == 0:
        del data[generator.randrange(FILE_BYTES) :]
    home.path.write_bytes(data)
    home.home.disabled_file(home.chain_id).unlink(missing_ok=True)
    healthy = not survey(bytes(data)).corruption
    for _ in range(2):
        with closing(open_offline(home, DISK, clocks=CLOCKS)) as opened:
            assert kind_of(opened) == ACTIVATED
            verdict = ask(opened, precommit(52, number=2))
            assert verdict == Conflict(STORED) if healthy else isinstance(verdict, Refused)
            assert (opened.disabled_state.disabled is None) is healthy
    if healthy:
        repaired = survey(home.path.read_bytes())
        assert (repaired.damage, repaired.corruption) == ((), None)
    else:
        assert home.path.read_bytes() == bytes(data), "what is left is evidence, and is not touched"


@pytest.mark.parametrize("step", [11, pytest.param(1, marks=pytest.mark.slow)], ids=["now and then", "every byte"])
def test_home_with_any_damaged_file_is_refused_or_keeps_watermark(home, sound, step):
    home.path.write_bytes(sound)
    whole = {path: path.read_bytes() for path in home.home.path.rglob("*") if path.is_file()}
    outcomes = Counter()
    for damaged, at in [(path, at) for path, data in whole.items() for at in range(0, len(data), step)]:
        if damaged == home.path and at % BLOCK_BYTES >= RECORD_BYTES:
            continue
        for path, data in whole.items():
            path.write_bytes(data)
        with damaged.open("r+b") as file:
            file.seek(at)
            file.write(bytes([whole[damaged][at] ^ 0xFF]))
        try:
            opened = open_offline(home, DISK, clocks=CLOCKS)
        except CmkmsError:
            outcomes["refused"] += 1
            continue
        verdict = ask(opened, precommit(52, number=2))
        assert isinstance(verdict, Conflict | Refused), (damaged, at, verdict)
        outcomes["kept"] += 1
        opened.close()
    assert outcomes["refused"]
    assert outcomes["kept"]


def test_two_activations_in_one_file_disable_the_guard():
    first, second = (RosterId(1, bytes([number]) * 32) for number in (1, 2))
    bound = replace(record(hrs(52, 0, 3), STORED), armed=False, roster_id=first)
    for after in (
        replace(bound, sequence=5, roster_id=second),
        replace(bound, sequence=5, roster_id=NO_ROSTER),
        replace(bound, sequence=5, roster_id=NO_ROSTER, armed=True),
    ):
        assert survey(slots(bound, after)).corruption


def slots(even, odd):
    return b"".join((encode_record(record) + bytes(BLOCK_BYTES - RECORD_BYTES)) * 2 for record in (even, odd))
