"""The recorder: a recording keeps every reply and stays readable when its writer is killed."""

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


def test_incomplete_line_from_killed_writer_is_ignored(tmp_path):
    path = tmp_path / "recording.jsonl"
    for number in range(2):
        with Recorder(path) as recorder:
            recorder(seen(0, number))
        with path.open("a") as file:
            file.write('{"node":"node-')

    recording = read_recording(path)

    assert [observation.asked_at for observation in recording.observations] == [0, 1]
    assert recording.torn == 2


def test_corrupt_line_in_the_middle_is_an_error(tmp_path):
    path = tmp_path / "recording.jsonl"
    with Recorder(path) as recorder:
        recorder(seen(0, 0))
        with path.open("a") as file:
            file.write('{"node":"node-\n')
        recorder(seen(0, 1))

    with pytest.raises(ValueError, match="line 3: invalid observation"):
        read_recording(path)


def test_killed_recorder_loses_no_observation(tmp_path):
    path = tmp_path / "recording.jsonl"
    process = multiprocessing.get_context("spawn").Process(target=write_and_wait, args=(path,))
    process.start()
    while not path.exists() or path.read_bytes().count(b"\n") < EACH + 1:
        time.sleep(0.01)
    process.kill()
    process.join()

    assert len(read_recording(path).observations) == EACH
