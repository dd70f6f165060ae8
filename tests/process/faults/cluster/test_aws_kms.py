"""Three replicas that sign with a key in an emulated AWS KMS."""

import asyncio
from dataclasses import replace

import pytest

from judge.errors import RemoteSignerError
from judge.values import MessageType
from tests.support.aws_kms import SECRET_ACCESS_KEY, SIGNING_ONLY
from tests.support.replica_processes import READY, eventually, signed, vote, warnings
from tests.support.timeouts import within

pytestmark = pytest.mark.slow


@pytest.fixture
async def moved(kms, cluster, node):
    """A cluster that has moved its key to AWS KMS and restarted, so that no replica has the key."""
    await signed(node, vote(1))
    for replica in map(cluster.replica, cluster.members):
        config = replica.home / "config.toml"
        config.write_text(f"{config.read_text()}\n{kms.table}")
        words = ("key", "move", "--to", "aws-kms:alias/validator", "--backed-up", "--home", str(replica.home))
        await asyncio.to_thread(replica.command, *words)
        assert not list(replica.home.rglob("*validator_key*"))
        kms.allowed = SIGNING_ONLY
    for member in cluster.members:
        cluster.kill(member)
    cluster.start_all()
    await asyncio.to_thread(cluster.wait_ready, READY)
    await signed(node, vote(2))
    return cluster


def precommit(height, extension_bytes):
    return replace(vote(height), type=MessageType.PRECOMMIT, extension=b"x" * extension_bytes)


async def test_votes_are_signed_while_the_leader_is_killed(moved, kms, node, oracle):
    heights = range(3, 23)
    before = kms.calls["Sign"]
    killed = []

    def kill_leader_during_request(_operation, _arguments):
        if kms.calls["Sign"] >= before + 20:
            kms.recover()
            killed.append(moved.wait_leader(READY))
            moved.kill(killed[0])

    kms.fault = kill_leader_during_request
    for height in heights:
        await signed(node, vote(height))
        await signed(node, precommit(height, 100))
    assert moved.alive == moved.others(killed[0])
    assert kms.calls["Sign"] - before >= 3 * len(heights)
    assert oracle.violations == []


async def test_throttled_vote_is_held_and_oversized_extension_is_refused(moved, kms, node, oracle):
    replicas = [moved.replica(member) for member in moved.members]
    kms.fault = lambda _operation, _arguments: "ThrottlingException"
    held = asyncio.create_task(signed(node, precommit(3, 4000)))
    await eventually(lambda: any(warnings(replica, "throttling") for replica in replicas), moved.logs)
    assert not held.done()
    kms.recover()
    await asyncio.wait_for(held, within(20))

    await asyncio.to_thread(moved.wait_ready, READY)
    with pytest.raises(RemoteSignerError, match="key store rejected this message"):
        await signed(node, precommit(4, 5000))
    await signed(node, vote(5))

    serving = await asyncio.to_thread(moved.connected_to, node.address)

    def status():
        return " ".join(moved.replica(serving).command("status", "--home", str(moved.homes[serving])).split())

    await eventually(lambda: "a message of 5,025 bytes: it accepts at most 4,096 bytes" in status(), status)
    assert (oracle.violations, SECRET_ACCESS_KEY in moved.logs()) == ([], False)
