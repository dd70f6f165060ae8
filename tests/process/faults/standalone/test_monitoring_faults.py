"""Faults that leave signing intact, but must show in the status and the metrics: a full disk and a dead sentry."""

import asyncio
import os
import shutil
import subprocess

import httpx
import pytest

from tests.support.ports import free_port
from tests.support.standalone_replica import PATIENCE, UP, vote


async def metric_becomes(replica, line):
    (started,) = replica.events(UP)
    async with asyncio.timeout(PATIENCE), httpx.AsyncClient(verify=False) as client:  # noqa: S501 - no TLS
        while line not in (await client.get(f"http://{started['http']}/metrics")).text:  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.1)


@pytest.fixture
def small_disk(replica):
    """The path of a file that can fill the replica's disk, which holds 16 MiB."""
    saved = shutil.copytree(replica.home, replica.home.with_name("saved"))
    options = "-t", "tmpfs", "-o", "size=16m,mode=700", "tmpfs"
    if os.geteuid() or subprocess.run(["mount", *options, replica.home], check=False, capture_output=True).returncode:
        pytest.skip("mounting needs root")
    shutil.copytree(saved, replica.home, dirs_exist_ok=True)
    yield replica.home / "filler"
    subprocess.run(["umount", "-l", replica.home], check=True)


async def test_full_disk_is_reported_and_the_history_catches_up(replica, node, small_disk):
    await replica.start("--allow-unsafe-disk", never_signed=True)
    await node.sign_vote(vote(1))
    with pytest.raises(OSError, match="No space"):
        small_disk.write_bytes(bytes(16 << 20))
    await replica.cmkms("maintenance", "on")
    await metric_becomes(replica, "cmkms_disk_ok 0.0")
    await replica.logged("cannot write the history")
    assert [problem["code"] for problem in (await replica.status())["problems"]] == ["disk-full"]
    await node.sign_vote(vote(2))

    small_disk.unlink()
    await metric_becomes(replica, "cmkms_disk_ok 1.0")
    assert "Maintenance until" in (replica.home / "data" / "@history").read_text()


async def test_dead_sentry_has_a_metric_that_hides_its_credentials(replica):
    host = f"127.0.0.1:{free_port()}"
    config = replica.home / "config.toml"
    config.write_text(f'{config.read_text()}rpc = "http://user:password@{host}/token"\n')
    await replica.start(never_signed=True)
    await metric_becomes(replica, f'endpoint="rpc 1 (http://{host})"}} 0.0')
