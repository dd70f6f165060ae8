"""Tests for the output and exit code of `make sim`."""

from tests.sim.campaign.__main__ import main
from tests.sim.guard.disk import SimulatedFile


def test_single_seed_prints_trace_and_reproduction_command(capsys):
    assert main(["--seed", "1003", "--seconds", "1", "--without", "kill,cut", "--lines", "20"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert sum(" s  " in line for line in lines) == 20
    assert any(line.startswith("make sim SEED=1003 SECONDS=1 WITHOUT=cut,kill: 5 replicas") for line in lines)
    assert lines[-1] == "every promise was kept"


def test_violation_is_printed_and_sets_exit_code(monkeypatch, capsys):
    def forget_to(_file): ...

    monkeypatch.setattr(SimulatedFile, "sync", forget_to)
    assert main(["--seed", "1001", "--seconds", "1"]) == 1
    assert "VIOLATION: node-" in capsys.readouterr().out
