"""What a test has started ends with it, also when a time limit or a signal ends the test."""

import subprocess
import sys

import pytest

from tests.support.markdown import repository
from tests.support.timeouts import within

PROGRAM = """
import os, signal, subprocess
from tests.support import child_processes

child_processes.take_all_along()
child = subprocess.Popen(["sh", "-c", "sleep 1000 & echo; wait"])
{end}
signal.pause()
"""


@pytest.mark.parametrize("end", ["os._exit(1)", "os.kill(os.getpid(), signal.SIGTERM)"])
def test_nothing_runs_on(end):
    command = [sys.executable, "-c", PROGRAM.format(end=end)]
    # This returns when no process has the output open any more.
    subprocess.run(command, cwd=repository(), capture_output=True, check=False, timeout=within(20))
