"""Around a replica: how its process is hardened, and what it refuses before there is anything to run."""

import os
import subprocess
import sys

HARDENED = """
import ctypes, os, resource, sys
from cmkms.common.hardening import harden_process
os.umask(0)
resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
harden_process()
print(resource.getrlimit(resource.RLIMIT_CORE), ctypes.CDLL(None).prctl(3, 0, 0, 0, 0), oct(os.umask(0)))
"""
"""prctl 3 is PR_GET_DUMPABLE."""

RUN = """
import sys
from cmkms.core.errors import OperatorError
from cmkms.replica.daemon.process import run
from tests.unit.replica.homes import config_without_chains as config
from pathlib import Path
try:
    print(run(config(Path(sys.argv[1])), frozenset(sys.argv[2:]), lambda: config(Path(sys.argv[1]))))
except OperatorError as error:
    print("refused:", error)
"""


def python(code, *arguments):
    """Run code in a process of its own: what is hardened stays so."""
    done = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        capture_output=True,
        text=True,
        check=True,
        timeout=30,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
    )
    return done.stdout


def test_a_hardened_process_leaves_no_core_is_not_dumpable_and_keeps_files_private():
    assert python(HARDENED).split() == ["(0,", "0)", "0", "0o77"]


def test_a_run_for_a_chain_that_is_not_configured_is_refused(tmp_path):
    assert python(RUN, str(tmp_path), "other-1").startswith("refused: --never-signed other-1")


def test_a_folder_that_others_can_write_to_is_refused(tmp_path):
    folder = tmp_path / "home"
    for directory in (folder, folder / "priv", folder / "data"):
        directory.mkdir(mode=0o700)
    (folder / "data").chmod(0o777)
    assert f"chmod go-w {folder / 'data'}" in python(RUN, str(folder))
