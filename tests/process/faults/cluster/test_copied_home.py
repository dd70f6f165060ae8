"""Recovery from a duplicate process: a home directory was copied, and both copies run with the same guard."""

import asyncio
import re
import shutil

import pytest

from judge.signer_process import CmkmsProcess
from tests.support.membership_changes import all_connected
from tests.support.replica_processes import CHAIN, READY, eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def copy(cluster, node, tmp_path):
    """A second replica with a copy of node-0's home and a different address."""
    original = cluster.replica("node-0")
    copy = CmkmsProcess(tmp_path / "copy", CHAIN, (node.address,), replica_id=original.id)
    shutil.copytree(original.home, copy.home, ignore=shutil.ignore_patterns("@control"))
    config = copy.home / "config.toml"
    config.write_text(config.read_text().replace(original.raft_addr, copy.raft_addr))
    yield copy
    copy.kill()


def is_fused(replica):
    return replica.guard_file.with_name("fuse.json").exists()


async def test_original_gets_new_guard_after_duplicate_is_removed(cluster, copy):
    original = cluster.replica("node-0")
    await eventually(lambda: all_connected(cluster), cluster.logs, READY)
    copy.start(never_signed=False)
    await eventually(lambda: is_fused(copy) or is_fused(original), cluster.logs, READY)
    copy.kill()
    shutil.rmtree(copy.home)
    await asyncio.to_thread(original.terminate)
    original.start(never_signed=False)
    await eventually(lambda: all_connected(cluster), cluster.logs, READY)
    words = ("cluster", "renew-guard", "--yes", original.id, "--home", str(original.home))
    assert re.search("done: |nothing to replace", await asyncio.to_thread(original.command, *words))
    await eventually(lambda: not is_fused(original) and all_connected(cluster), cluster.logs, READY)
