"""Watermark reset with `cmkms cluster reset-watermark`, for a testnet that restarts under the same chain ID."""

import asyncio
import subprocess
from subprocess import PIPE

import pytest

from judge.errors import RemoteSignerError
from judge.node import witnesses
from judge.oracle import Oracle
from judge.signer_process import CMKMS
from tests.support.membership_changes import all_armed, all_connected
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote, warnings

OLD_HEIGHT = 5


async def signed_up_to(node, height):
    """Sign every height from 1, because a new guard would skip the first height if it were any higher."""
    for below in range(1, height + 1):
        await signed(node, vote(below))


async def lower(replica):
    """Run `cmkms cluster reset-watermark` and return its output."""
    words = ("cluster", "reset-watermark", "--home", str(replica.home), "--to", "0", "--confirm", CHAIN, CHAIN)
    return await asyncio.to_thread(replica.command, *words)


@pytest.mark.slow
async def test_restarted_chain_is_signed_from_height_one_after_reset(cluster, node, seen):
    await eventually(lambda: all_connected(cluster), cluster.logs, READY)
    await signed_up_to(node, OLD_HEIGHT)
    with pytest.raises(RemoteSignerError):
        await signed(node, vote(1, block=1))
    for said in await asyncio.gather(*(lower(cluster.replica(member)) for member in cluster.members)):
        assert f"signed up to {OLD_HEIGHT}/0/2" in said
        assert "membership version 2" in said
    # Signatures for the old chain are no longer relevant.
    seen.clear()
    oracle = Oracle([CHAIN])
    node.witness = witnesses(oracle, seen.append)
    await signed(node, vote(1, block=1))
    # The reset survives a restart of every replica, and none of them mistakes it for a rollback.
    for height, member in enumerate(cluster.members, 2):
        await asyncio.to_thread(cluster.kill, member)
        cluster.start(member)
        await signed(node, vote(height, block=1))
        await eventually(lambda: all_connected(cluster) and all_armed(cluster), cluster.logs, READY)
    with pytest.raises(RemoteSignerError):
        await signed(node, vote(2))
    assert oracle.violations == []
    await eventually(
        lambda: {str(status.last_signed) for status in cluster.statuses().values()} == {"4/0/2"}, cluster.logs
    )
    assert not any(warnings(cluster.replica(member), "BACKWARDS") for member in cluster.members)


async def reset_everywhere(cluster, *more):
    """Run `cmkms cluster reset-watermark` on every replica, and return the distinct refusals."""

    def run(member):
        words = ("cluster", "reset-watermark", "--home", cluster.replica(member).home, "--to", "0", "--confirm", CHAIN)
        return subprocess.run([*CMKMS, *words, *more], capture_output=True, text=True, check=False)

    results = await asyncio.gather(*(asyncio.to_thread(run, member) for member in cluster.members))
    return {result.stderr for result in results if result.returncode}


@pytest.mark.slow
async def test_repeated_reset_is_refused_although_the_new_chain_has_reached_the_same_watermark(cluster, node, seen):
    await eventually(lambda: all_connected(cluster), cluster.logs, READY)
    await signed_up_to(node, OLD_HEIGHT)
    await eventually(lambda: all_armed(cluster), cluster.logs, READY)
    named = ("--discard", f"{OLD_HEIGHT}/0/2@1")
    assert not await reset_everywhere(cluster, *named)
    await signed_up_to(node, OLD_HEIGHT)
    for more in (named, ()):
        (refusal,) = await reset_everywhere(cluster, *more)
        assert f"add --discard {OLD_HEIGHT}/0/2@2" in refusal
    with pytest.raises(RemoteSignerError):
        await signed(node, vote(OLD_HEIGHT, block=1))
    assert not await reset_everywhere(cluster, "--discard", f"{OLD_HEIGHT}/0/2@2")
    seen.clear()  # No guard covers the old chains' signatures any more.


@pytest.mark.slow
async def test_reset_is_refused_if_key_signs_during_confirmation(cluster, node):
    """If the key signs while the operator types the chain ID, this may be the wrong host."""
    await eventually(lambda: all_connected(cluster), cluster.logs, READY)
    await signed_up_to(node, OLD_HEIGHT)
    words = ("cluster", "reset-watermark", "--home", str(cluster.replica("node-0").home), "--to", "0", CHAIN)
    command = await asyncio.create_subprocess_exec(*CMKMS, *words, stdin=PIPE, stdout=PIPE, stderr=PIPE)
    try:
        async with asyncio.timeout(READY):
            await command.stderr.readuntil(b"Type the chain ID")
            await signed(node, vote(OLD_HEIGHT + 1))
            _, said = await command.communicate(f"{CHAIN}\n".encode())
    finally:
        if command.returncode is None:
            command.kill()
            await command.wait()
    assert command.returncode == 2
    assert b"signed more votes while you were confirming" in said
