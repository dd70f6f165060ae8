"""Record `cmkms status` in every state, so that a diff shows how a change affects what operators read."""

import io
import os
import re
from contextlib import redirect_stdout
from pathlib import Path
from unittest.mock import patch

from cmkms.cli.status_screen import print_status
from cmkms.cli.terminal import CommandPrefix
from tests.support.states import NOW, STATES, Cluster

PATH = Path(__file__).parents[1] / "data/status-screens.md"
_INTRODUCTION = """# Status screens

This snapshot shows `cmkms status` on `kms-0` in every state of `tests/support/states.py`. Update it with
`make snapshot`, and review the diff.

The healthy screen is shown in full. Every other entry has its headline, and only the lines that differ from that
screen.
"""


def screen(status, user="", home=""):
    """Return what `cmkms status` prints to a pipe. `user` and `home` complete the commands that it suggests."""
    with (
        patch("time.time", return_value=NOW),
        patch.multiple(CommandPrefix, before=user, after=home),
        redirect_stdout(io.StringIO()) as printed,
    ):
        print_status(status)
    return printed.getvalue()


def _entries(text):
    """Split a screen into lines, each together with the indented lines that continue it."""
    return re.findall(r"(?m)^.*\n(?: .*\n)*", text)


def differences(text, healthy):
    """Return a screen's headline, and whatever else the healthy one lacks. The width of a column does not count."""
    usual = [entry.split() for entry in _entries(healthy) if entry.strip()]
    usual.append(["replica", "role", "node", "guard"])  # The header has no last column if there is no round trip.
    headline, *rest = _entries(text)
    kept = headline + "".join(entry for entry in rest if entry.split() not in usual)
    return re.sub(r"\n{3,}", "\n\n", kept).rstrip() + "\n"


def gallery():
    healthy = screen(Cluster().status())
    parts = [_INTRODUCTION]
    for heading, states in STATES.items():
        parts.append(f"## {heading}\n")
        for title, apply in states.items():
            text = screen(apply(Cluster()).status())
            parts.append(f"### {title}\n\n```text\n{text if text == healthy else differences(text, healthy)}```\n")
    return "\n".join(parts)


if __name__ == "__main__":
    os.environ.update(container="")  # The snapshot has the advice for a host, wherever it is generated.
    PATH.write_text(gallery())
