"""Common parts of the tests with three processes: homes, logs and requests."""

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
"""Seconds for three processes to start and agree. A quiet machine needs two."""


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
    """Make so many homes with one key that dial these addresses, or each its `own`. Nothing runs yet."""
    cluster = CmkmsCluster(directory, CHAIN, addresses, replicas=replicas, peer_proxies=peer_proxies)
    for member, address in (own or {}).items():
        cluster.replica(member)._validator_addrs = (address,)
    try:
        cluster.initialise()
    except BaseException:
        cluster.close()
        raise
    return cluster


def events(replica):
    """Every line of its log, of all its processes. A line without JSON is a stack trace or a print."""
    text = replica.log_file.read_text(encoding="utf-8", errors="replace") if replica.log_file.exists() else ""
    lines = text.splitlines() if text.endswith("\n") else text.splitlines()[:-1]
    return [json.loads(line) for line in lines]


def warnings(replica, *words):
    """The warnings in its log that contain all these words."""
    return [
        event
        for event in events(replica)
        if event["level"] in _TROUBLE and all(word in json.dumps(event) for word in words)
    ]


async def eventually(holds, what, seconds=_PATIENCE):
    """Wait until a condition is true that may ask a process. Raises AssertionError with `what()`."""
    deadline = time.monotonic() + seconds
    while not await asyncio.to_thread(holds):
        assert time.monotonic() < deadline, f"not within {seconds:g} s:\n{await asyncio.to_thread(what)}"
        await asyncio.sleep(_POLL)


def vote(height, round_=0, *, seconds=0, block=0):
    """A prevote. `seconds` changes its timestamp, `block` its block."""
    moment = Time(1_700_000_000 + seconds)
    return Vote(MessageType.PREVOTE, height, round_, block_id(height, round_, block), moment, bytes(20))


async def signed(node, wanted):
    """Repeat a request on any connection until it is signed. Raises RemoteSignerError for a refusal."""
    while True:
        try:
            await node.sign_vote(wanted)
        except RemoteSignerError:
            raise
        except NodeSideError:
            continue
        return
