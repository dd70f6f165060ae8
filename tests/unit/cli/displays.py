"""Helpers that capture the status page and the terminal output of `cmkms status`."""

import io
import re
from contextlib import redirect_stdout
from http.client import HTTPConnection

from cmkms.cli.status_screen import print_status
from cmkms.cli.terminal import CommandPrefix


def page(served, path):
    connection = HTTPConnection(served.address.host, served.address.port, timeout=30)
    connection.request("GET", path)
    answer = connection.getresponse()
    return answer.status, answer.read().decode()


def terminal(monkeypatch, status, height):
    """Return the lines that `cmkms status` prints on an 80-column terminal."""
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("LINES", str(height))
    monkeypatch.setattr(CommandPrefix, "after", "")
    shown = io.StringIO()
    shown.isatty = lambda: True
    with redirect_stdout(shown):
        print_status(status)
    return re.sub(r"\x1b\[\d+m", "", shown.getvalue()).splitlines()
