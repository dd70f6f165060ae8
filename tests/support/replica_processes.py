"""Helpers for tests that run a cluster of real processes: homes, logs and sign requests."""

import asyncio
import json
import time

from judge.chain import block_id
from judge.errors import NodeSideError, RemoteSignerError
from judge.signer_cluster import CmkmsCluster
from judge.values import MessageType, Time, Vote
from tests.support.timeouts import within

CHAIN = "testnet-1"

READY = 60.0
"""Timeout for three processes to start and become ready. An idle host takes two seconds."""


_PATIENCE = within(10.0)
_POLL = 0.02
_TROUBLE = {"warning", "error", "critical"}


def make_cluster(
    directory,
    *addresses,
    own=None,
    peer_proxies=False,
    replicas=3,
):
    """Create a stopped cluster whose replicas dial `addresses`, or their individual address in `own`."""
    cluster = CmkmsCluster(directory, CHAIN, addresses, replicas=replicas, peer_proxies=peer_proxies)
    for member, address in (own or {}).items():
        cluster.replica(member)._validator_addrs = (address,)
    try:
        cluster.initialize()
    except BaseException:
        cluster.close()
        raise
    return cluster


def events(replica):
    """Parse a replica's whole log, across restarts. A line that is not JSON, such as a traceback, raises an error."""
    text = replica.log_file.read_text(encoding="utf-8", errors="replace") if replica.log_file.exists() else ""
    lines = text.splitlines() if text.endswith("\n") else text.splitlines()[:-1]
    return [json.loads(line) for line in lines]


def warnings(replica, *words):
    """Return the log events at warning level or above that contain all of `words`."""
    return [
        event
        for event in events(replica)
        if event["level"] in _TROUBLE and all(word in json.dumps(event) for word in words)
    ]


async def eventually(holds, what, seconds=_PATIENCE):
    """Poll a blocking condition until it is true, or raise `AssertionError` with the text from `what()`."""
    deadline = time.monotonic() + seconds
    while not await asyncio.to_thread(holds):
        assert time.monotonic() < deadline, f"not within {seconds:g} s:\n{await asyncio.to_thread(what)}"
        await asyncio.sleep(_POLL)


def vote(height, round_=0, *, seconds=0, block=0):
    """Return a prevote. Vary `seconds` for a different timestamp and `block` for a different block."""
    moment = Time(1_700_000_000 + seconds)
    return Vote(MessageType.PREVOTE, height, round_, block_id(height, round_, block), moment, bytes(20))


async def signed(node, wanted):
    """Retry a request until it is signed, raising `RemoteSignerError` if it is refused."""
    while True:
        try:
            await node.sign_vote(wanted)
        except RemoteSignerError:
            raise
        except NodeSideError:
            continue
        return


def sign_without_proof(cluster):
    """Let a cluster's guards continue from their records, for a chain whose blocks no endpoint shows."""
    for home in cluster.homes.values():
        config = home / "config.toml"
        config.write_text(f"sign_without_proof = true\n{config.read_text()}")
