"""A recording holds every reply, also when several processes write it and one of them is killed."""

import multiprocessing
import time

import pytest

from judge.observation import Observation
from judge.recorder import Recorder, read_recording

EACH = 100
LONG_REQUEST = 20_000


def seen(writer, number):
    return Observation(f"node-{writer}", 1, number, number + 0.5, bytes(32), bytes(LONG_REQUEST), b"reply")


def write_and_wait(path):
    recorder = Recorder(path)
    for number in range(EACH):
        recorder(seen(0, number))
    time.sleep(60)


def test_the_incomplete_line_of_a_killed_writer_is_ignored(tmp_path):
    path = tmp_path / "recording.jsonl"
    for number in range(2):
        with Recorder(path) as recorder:
            recorder(seen(0, number))
        with path.open("a") as file:
            file.write('{"node":"node-')

    recording = read_recording(path)

    assert [observation.asked_at for observation in recording.observations] == [0, 1]
    assert recording.torn == 2


def test_a_damaged_line_between_others_is_no_torn_one(tmp_path):
    path = tmp_path / "recording.jsonl"
    with Recorder(path) as recorder:
        recorder(seen(0, 0))
        with path.open("a") as file:
            file.write('{"node":"node-\n')
        recorder(seen(0, 1))

    with pytest.raises(ValueError, match="line 3: no observation"):
        read_recording(path)


def test_a_recorder_that_is_killed_leaves_every_line_it_was_called_with(tmp_path):
    path = tmp_path / "recording.jsonl"
    process = multiprocessing.get_context("spawn").Process(target=write_and_wait, args=(path,))
    process.start()
    while not path.exists() or path.read_bytes().count(b"\n") < EACH + 1:
        time.sleep(0.01)
    process.kill()
    process.join()

    assert len(read_recording(path).observations) == EACH
