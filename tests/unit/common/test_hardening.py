"""A hardened process leaks nothing through core dumps or its umask, and may open enough files for the most chains."""

import re
import resource
import subprocess
import sys
from pathlib import Path

from cmkms.config.load import MAX_CHAINS
from tests.support.timeouts import within

NEEDED = 3 * MAX_CHAINS + 256
"""Each chain has a guard, a liveness marker and a node connection. The rest is for the process itself."""
SCRIPT = """
from resource import RLIMIT_NOFILE, getrlimit, setrlimit
from cmkms.common.hardening import harden_process
setrlimit(RLIMIT_NOFILE, (256, getrlimit(RLIMIT_NOFILE)[1]))
harden_process()
print(getrlimit(RLIMIT_NOFILE)[0])
"""
PRIVACY_SCRIPT = """
import ctypes, os, resource
from cmkms.common.hardening import harden_process
PR_GET_DUMPABLE = 3
os.umask(0)
resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
harden_process()
print(resource.getrlimit(resource.RLIMIT_CORE), ctypes.CDLL(None).prctl(PR_GET_DUMPABLE, 0, 0, 0, 0), oct(os.umask(0)))
"""


def test_hardening_disables_core_dumps_and_sets_private_umask():
    printed = subprocess.check_output([sys.executable, "-c", PRIVACY_SCRIPT], text=True, timeout=within(15))
    assert printed == "(0, 0) 0 0o77\n"


def test_process_raises_its_limit_as_far_as_it_needs_and_may():
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = int(subprocess.check_output([sys.executable, "-c", SCRIPT], timeout=within(15)))
    assert limit >= NEEDED or limit == hard


def test_systemd_unit_allows_enough():
    unit = (Path(__file__).parents[3] / "configs/cmkms.service").read_text()
    assert int(re.search(r"^LimitNOFILE=(\d+)$", unit, re.MULTILINE)[1]) >= NEEDED
