"""Measure what three real replicas fetch from one sentry, while the validator is voting and while its node is down.

The sentry is simulated. It serves CometBFT's JSON with random signatures, and a validator set hash that changes with
every block, as on a chain with many delegations. See README.md.
"""

import argparse
import asyncio
import gzip
import json
import os
import tempfile
import time
from base64 import b64encode
from collections import Counter
from contextlib import chdir, closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from benchmarks.chain_cluster import KEY_FILE, MEMBERS, ChainCluster
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.signer_process import free_port
from judge.values import MessageType, Time, Vote
from tests.support.node_rpc import PARAMS, signing_info
from tests.support.releases import unpack

CHAIN = "bench-1"
WARM_UP_BLOCKS = 20
ABSENT = {"block_id_flag": 1, "validator_address": "", "timestamp": "0001-01-01T00:00:00Z", "signature": None}


class Sentry:
    """Serves a chain's RPC, and counts the traffic."""

    def __init__(self, address: str, validators: int, *, compresses: bool) -> None:
        self.address = address
        self.traffic = Counter[str]()
        self._compresses = compresses
        self._others = [_random_hex(20) for _ in range(validators - 1)]
        self._commits: list[object] = []
        self._time = _rfc3339(Time.now())
        self._missed = 0

    @property
    def tip(self) -> int:
        return len(self._commits)

    def commit(self, precommit: Vote | None) -> None:
        ours = _signature(self.address, precommit.time, precommit.signature) if precommit else ABSENT
        block = block_id(self.tip + 1, 0)
        height = str(self.tip + 1)
        self._time = _rfc3339(Time.now())
        self._missed = self._missed + (precommit is None)
        parts = {"total": block.parts_total, "hash": block.parts_hash.hex().upper()}
        commit = {
            "height": height,
            "round": 0,
            "block_id": {"hash": block.hash.hex().upper(), "parts": parts},
            "signatures": [ours, *(_signature(other, Time.now(), os.urandom(64)) for other in self._others)],
        }
        header = {"height": height, "time": self._time, "validators_hash": _random_hex(32), "rest": _random_hex(450)}
        self._commits.append({"header": header, "commit": commit})

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.traffic["connections"] += 1
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            while request := (await reader.readuntil(b"\r\n\r\n")).decode():
                url = urlsplit(request.split()[1])
                result = self._result(url.path, {name: values[0] for name, values in parse_qs(url.query).items()})
                body = json.dumps({"id": -1, "result": result}, separators=(",", ":")).encode()
                encoding = ""
                if self._compresses and "gzip" in request:
                    body = gzip.compress(body, 6)
                    encoding = "Content-Encoding: gzip\r\n"
                response = f"HTTP/1.1 200 OK\r\n{encoding}Content-Length: {len(body)}\r\n\r\n".encode() + body
                self.traffic.update(requests=1, bytes=len(response))
                writer.write(response)

    def _result(self, path: str, query: dict[str, str]) -> object:
        match path:
            case "/status":
                sync = {"latest_block_height": str(self.tip), "latest_block_time": self._time}
                return {"node_info": {"network": CHAIN}, "sync_info": sync, "rest": _random_hex(500)}
            case "/commit":
                height = int(query["height"])
                return {"signed_header": self._commits[height - 1], "canonical": height < self.tip}
            case "/validators":
                page = [self.address, *self._others][100 * (int(query["page"]) - 1) :][:100]
                return {"validators": [*map(_validator, page)], "total": str(len(self._others) + 1)}
            case "/abci_query":
                value = signing_info(self._missed) if "data" in query else PARAMS
                return {"response": {"code": 0, "value": b64encode(value).decode()}}
        position = {"height": str(self.tip + 1), "round": 0, "votes": ()}
        return {"round_state": position, "peers": [{"peer_state": {"round_state": position}}] * 3}


def _random_hex(size: int) -> str:
    return os.urandom(size).hex().upper()


def _rfc3339(when: Time) -> str:
    return f"{datetime.fromtimestamp(when.seconds, UTC):%Y-%m-%dT%H:%M:%S}.{when.nanos:09d}Z"


def _signature(address: str, when: Time, signature: bytes) -> object:
    encoded = b64encode(signature).decode()
    return {"block_id_flag": 2, "validator_address": address, "timestamp": _rfc3339(when), "signature": encoded}


def _validator(address: str) -> object:
    key = {"type": "tendermint/PubKeyEd25519", "value": b64encode(os.urandom(32)).decode()}
    return {"address": address, "pub_key": key, "voting_power": "1000000", "proposer_priority": "-12345678"}


async def produce(sentry: Sentry, node: SimulatedNode | None, blocks: int, block_seconds: float) -> str:
    """Produce blocks, with the node's votes if there is one, and describe the traffic per block."""
    sentry.traffic.clear()
    for _ in range(blocks):
        ends_at = time.monotonic() + block_seconds
        signed = None
        height = sentry.tip + 1
        with suppress(RemoteSignerError):  # A newly activated cluster may skip a height.
            for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT):
                vote = Vote(kind, height, 0, block_id(height, 0), Time.now(), bytes.fromhex(sentry.address))
                signed = (await node.sign_vote(vote)).reply.vote if node else None
                await asyncio.sleep(block_seconds / 4)
        sentry.commit(signed)
        await asyncio.sleep(ends_at - time.monotonic())
    size, requests, connections = (sentry.traffic[name] / blocks for name in ("bytes", "requests", "connections"))
    return f"{size / 1000:.0f} kB, {requests:.1f} requests and {connections:.1f} connections per block"


async def measure(name: str, directory: Path, options: argparse.Namespace) -> None:
    address = f"tcp://127.0.0.1:{free_port()}"
    port = free_port()
    with closing(ChainCluster(directory, {CHAIN: address})) as cluster:
        key = json.loads((directory / MEMBERS[0] / KEY_FILE).read_text())
        sentry = Sentry(key["address"], options.validators, compresses=options.gzip)
        for config in (directory / member / "config.toml" for member in MEMBERS):
            config.write_text(f'rpc = "http://127.0.0.1:{port}"\n{config.read_text()}')
        with closing(await asyncio.start_server(sentry.serve, "127.0.0.1", port)):
            cluster.start(*MEMBERS)
            await asyncio.to_thread(cluster.wait_until_connected)
            await asyncio.to_thread(cluster.activate)
            async with SimulatedNode(address, CHAIN) as node:
                await node.boot()
                await produce(sentry, node, WARM_UP_BLOCKS, options.block_seconds)
                print(f"{name}, voting: {await produce(sentry, node, options.blocks, options.block_seconds)}")
            print(f"{name}, node down: {await produce(sentry, None, options.blocks, options.block_seconds)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--validators", type=int, default=180, help="the size of the validator set")
    parser.add_argument("--block-seconds", type=float, default=0.6, help="the block time")
    parser.add_argument("--blocks", type=int, default=100, help="the number of blocks in each measurement")
    parser.add_argument("--gzip", action="store_true", help="compress responses, as a reverse proxy can")
    parser.add_argument("--against", metavar="COMMIT", help="also measure this commit")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure("this checkout", Path(directory, "current"), options))
        if options.against:
            unpack(options.against, Path(directory))
            with chdir(directory):  # `python -m cmkms` prefers the package in the working directory.
                asyncio.run(measure(options.against, Path(directory, "former"), options))


if __name__ == "__main__":
    main()
