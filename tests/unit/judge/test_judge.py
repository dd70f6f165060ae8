"""The judge's command line: its output and exit codes."""

from dataclasses import replace

import pytest

from judge.judge import main
from judge.recorder import Recorder
from tests.unit.judge.exchanges import CHAIN, exchange, precommit, prevote, sign_bytes, unanswered
from tests.unit.judge.faulty_recordings import FAULTY
from tests.unit.judge.guard_file import Record, guard_file

GOOD = [exchange((0, 1), prevote(5)), replace(exchange((2, 3), precommit(5)), replica="pid:7")]


@pytest.fixture
def recording(tmp_path):
    return record(tmp_path / "recording", GOOD)


def record(path, observations):
    with Recorder(path) as recorder:
        for observation in observations:
            recorder(observation)
    return path


@pytest.mark.parametrize("name", FAULTY)
def test_faulty_recording_exits_1_and_names_the_violation(name, tmp_path, capsys):
    rule, observations = FAULTY[name]
    by_clock = {seen.clock for seen in observations}
    files = [record(tmp_path / f"host-{n}", [s for s in observations if s.clock == c]) for n, c in enumerate(by_clock)]

    assert main([*map(str, files), "--chain", CHAIN, "--at-least", "0"]) == 1
    output = capsys.readouterr().out
    assert f"violated: {rule.name}" in output
    assert rule.value in output
    assert output.endswith("FAILED\n")


def test_files_of_several_validators_are_judged_together(tmp_path):
    _, (first, second) = FAULTY["two sentries at the same time"]
    one = record(tmp_path / "one", [first])
    other = record(tmp_path / "other", [second])

    assert main([str(one)]) == main([str(other)]) == 0
    assert main([str(one), str(other)]) == 1


def test_unreadable_recording_exits_2(tmp_path, capsys):
    damaged = tmp_path / "damaged"
    damaged.write_text("?\n")

    assert main([str(damaged)]) == main([str(tmp_path / "missing")]) == 2
    assert "line 1" in capsys.readouterr().err


def test_recording_with_too_few_signatures_fails(recording, tmp_path):
    silent = record(tmp_path / "silent", [unanswered((0, 1), prevote(5))])

    assert main([str(silent)]) == 1
    assert main([str(recording), "--at-least", "2"]) == 0
    assert main([str(recording), "--at-least", "3"]) == 1


def test_liveness_is_checked_from_the_given_time(recording):
    assert main([str(recording), "--liveness", "2", "--healed-at", "1.5"]) == 0
    assert main([str(recording), "--liveness", "1", "--healed-at", "1.5"]) == 1
    assert main([str(recording), "--liveness", "2", "--healed-at", "1.5", "--healed-at", "10"]) == 1
    assert main([str(recording), "--liveness", "1"]) == 2


def test_guard_files_are_checked_if_given(recording, tmp_path):
    holds = Record(height=5, step=3, sign_bytes=sign_bytes(precommit(5)), chain=CHAIN.encode())
    files = [tmp_path / f"guard-{number}" for number in range(3)]
    for number, file in enumerate(files[:2]):
        file.write_bytes(guard_file(replace(holds, nonce=bytes([number] * 16))))
    flags = [flag for file in files for flag in ("--guard", str(file))]

    assert main([str(recording), *flags]) == 0
    files[1].unlink()
    assert main([str(recording), *flags]) == 1
