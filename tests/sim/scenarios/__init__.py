"""Short stories of a simulated cluster, which document the protocols and are checked against the real code.

In a `.txt` file, a line that starts with `>` is a command of `stage.py`, and the indented lines below it are what
happens. `make snapshot` records them again. The replicas are `node-0` and so on, and the validator's node is
`sentry-0`. A vote is written as height/round/step, where step 2 is a prevote and step 3 a precommit.
"""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.sim.scenarios.stage import Stage

SCENARIOS = sorted(Path(__file__).parent.glob("*.txt"))
INDENT = "    "


def replay(scenario):
    """Run a scenario's commands, and return its text with what happens now."""
    lines = []
    with TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as monkeypatch:
        stage = Stage(Path(folder), monkeypatch)
        for line in scenario.read_text().splitlines():
            if not line.startswith(INDENT):
                lines.append(line)
            if line.startswith(">"):
                lines += [INDENT + event for event in stage.run(line.removeprefix(">"))]
    return "\n".join(lines) + "\n"
