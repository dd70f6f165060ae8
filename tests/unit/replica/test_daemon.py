"""The daemon's process hardening, and the checks that it runs before starting a replica."""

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
from cmkms.daemon.process import run
from tests.unit.replica.homes import config_without_chains as config
from pathlib import Path
try:
    print(run(config(Path(sys.argv[1])), frozenset(sys.argv[2:]), lambda: config(Path(sys.argv[1]))))
except OperatorError as error:
    print("refused:", error)
"""


def python(code, *arguments):
    """Run code in a subprocess, because hardening cannot be undone."""
    done = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        capture_output=True,
        text=True,
        check=True,
        timeout=30,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
    )
    return done.stdout


def test_hardening_disables_core_dumps_and_sets_private_umask():
    assert python(HARDENED).split() == ["(0,", "0)", "0", "0o77"]


def test_never_signed_for_unconfigured_chain_is_refused(tmp_path):
    assert python(RUN, str(tmp_path), "other-1").startswith("refused: --never-signed other-1")


def test_directory_writable_by_others_is_refused(tmp_path):
    folder = tmp_path / "home"
    for directory in (folder, folder / "priv", folder / "data"):
        directory.mkdir(mode=0o700)
    (folder / "data").chmod(0o777)
    assert f"chmod go-w {folder / 'data'}" in python(RUN, str(folder))
