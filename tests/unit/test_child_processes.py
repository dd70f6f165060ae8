"""Child processes are killed along with a test run, even when a timeout or signal terminates it."""

import subprocess
import sys

import pytest

from tests.support.markdown import repository
from tests.support.timeouts import within

PROGRAM = """
import os, signal, subprocess
from tests.support import child_processes

child_processes.kill_descendants_on_exit()
child = subprocess.Popen(["sh", "-c", "sleep 1000 & echo; wait"])
{end}
signal.pause()
"""


@pytest.mark.parametrize("end", ["os._exit(1)", "os.kill(os.getpid(), signal.SIGTERM)"])
def test_no_child_process_outlives_the_run(end):
    command = [sys.executable, "-c", PROGRAM.format(end=end)]
    # This returns only once every process has closed the output pipes.
    subprocess.run(command, cwd=repository(), capture_output=True, check=False, timeout=within(20))
