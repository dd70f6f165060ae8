"""A deliberately broken cmkms in which `fsync` and `fdatasync` do nothing.

Run this script in place of `python -m cmkms`. Its writes stay in the page cache. It also does not store the last
signature, because background writeback could persist that file and reveal the guard's rollback.
"""

import importlib
import os
import runpy
import sys
from pathlib import Path


def _nothing(_descriptor):
    """Skip the sync."""


def _no_note(*_):
    """Skip storing the last signature."""


os.fsync = _nothing
os.fdatasync = _nothing
# Import from the working directory, as `python -m` does, instead of this script's directory.
sys.path[0] = str(Path.cwd())
importlib.import_module("cmkms.keys.guard_files").store_last_issued = _no_note
runpy.run_module("cmkms", run_name="__main__", alter_sys=True)
