"""The demo with a real CometBFT node: a single-validator chain whose key is held only by cmkms.

Heights come from the node's RPC endpoint, and the judge independently verifies the signature in each commit.
"""

import asyncio
import base64
import json
import re
import subprocess
import time
import urllib.request
from collections.abc import AsyncGenerator, Iterator
from datetime import datetime
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final, cast

from demo import script
from demo.stage import Stage
from demo.story import Story, Tone
from judge.observation import Observation
from judge.oracle import Oracle
from judge.signer_process import free_port
from judge.values import BlockID, MessageType, Time, Vote
from judge.wire import SignVoteRequest, VoteReply, encode_reply, encode_request

__all__ = ["play"]

_POLL_SECONDS: Final = 0.03
_RPC_SECONDS: Final = 5.0
_STANDSTILL_SECONDS: Final = 15.0
"""How long without a block before the chain is considered halted."""

_BLOCK_SIGNED: Final = 2
"""The `block_id_flag` of a commit signature that votes for the block (`types/block.go`)."""

_SETTINGS: Final = {
    "p2p": {"pex": "false", "addr_book_strict": "false", "laddr": '"tcp://127.0.0.1:0"'},
    "consensus": {
        "timeout_propose": '"500ms"',
        "timeout_prevote": '"100ms"',
        "timeout_precommit": '"100ms"',
        "timeout_commit": '"80ms"',
    },
}
"""Node settings for about ten blocks per second, with peer discovery disabled."""


class _Node:
    """A CometBFT node that runs the built-in key-value application in the stage's directory."""

    def __init__(self, executable: Path, stage: Stage, address: str) -> None:
        self.address = address.replace("127.0.0.1:0", f"127.0.0.1:{free_port()}")
        self.home = stage.directory / "node"
        self.key_file = self.home / "config" / "priv_validator_key.json"
        self.log_file = stage.directory / "node.log"
        self.rpc = f"http://127.0.0.1:{free_port()}"
        self._executable = str(executable)
        self._process: subprocess.Popen[bytes] | None = None
        subprocess.run([self._executable, "init", "--home", str(self.home)], check=True, capture_output=True)
        genesis_file = self.home / "config" / "genesis.json"
        genesis = json.loads(genesis_file.read_text()) | {"chain_id": stage.chain_id}
        genesis_file.write_text(json.dumps(genesis))
        self._configure()

    def start(self) -> None:
        command = [self._executable, "node", "--home", str(self.home), "--proxy_app=kvstore"]
        with self.log_file.open("wb") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT, process_group=0
            )

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    @property
    def ended(self) -> bool:
        return self._process is None or self._process.poll() is not None

    def _configure(self) -> None:
        settings = {
            "": {"priv_validator_laddr": f'"{self.address}"', "log_level": '"error"'},
            "rpc": {"laddr": f'"{self.rpc.replace("http", "tcp")}"'},
            **_SETTINGS,
        }
        config_file = self.home / "config" / "config.toml"
        section = ""
        lines = list[str]()
        for line in config_file.read_text().splitlines():
            if header := re.fullmatch(r"\[(\w+)\]", line.strip()):
                section = header[1]
            key = line.partition("=")[0].strip()
            value = settings.get(section, {}).get(key)
            lines.append(line if value is None else f"{key} = {value}")
        config_file.write_text("\n".join(lines) + "\n")


async def play(stage: Stage, story: Story, address: str, executable: Path) -> None:
    """Run the demo, recording it in `story`. Raises RuntimeError if the node exits or the chain halts."""
    story.unit = "block"
    story.cost_unit = "longest gap between blocks"
    story.measured_by = "from the replicas' logs"
    node = await asyncio.to_thread(_Node, executable, stage, address)
    story.validator = f"{executable.name} at {node.address}"
    story.tell(f"{executable.name} init: created a single-validator chain")
    pub_key = await stage.prepare(node.address, story, node.key_file)
    node.key_file.unlink()
    try:
        node.start()
        await _watch(node, stage, story, pub_key)
    finally:
        node.stop()


async def _watch(node: _Node, stage: Stage, story: Story, pub_key: bytes) -> None:
    """Follow the chain while the script runs."""

    async def kill_replica(member: str) -> None:
        # The current block, and possibly the next, may already be signed. The one after that cannot be.
        height = await _height(node)
        stage.crash(story, member, f"at height {height}", resumes_at=height + 3)
        if stage.replicas == 1:
            stage.cluster.start(member)

    tasks: list[asyncio.Task[None]] = []
    try:
        async for height in _heights(node, stage, story, pub_key):
            if height and not tasks:
                tasks = [asyncio.create_task(job) for job in script.background_tasks(stage, story, kill_replica)]
            if script.is_over(story, tasks):
                return
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _heights(node: _Node, stage: Stage, story: Story, pub_key: bytes) -> AsyncGenerator[int]:
    """Poll the chain, verify every commit and yield the height. Raises RuntimeError if the chain halts."""
    oracle = Oracle([stage.chain_id])
    journals = [_journal(log_file) for log_file in stage.log_files]
    seen = 0
    moved_at = time.monotonic()
    while True:
        height = await _height(node)
        now = time.monotonic()
        if height > seen:
            if not seen:
                story.tell("first block committed: cmkms signed it, and the node no longer has the key", Tone.GOOD)
                story.signing_since = moved_at = now
            story.advance(height, now, now - moved_at)
            moved_at = now
            for one in range(max(seen, 1), height):
                _judge(story, oracle, await _commit(node, one), stage.chain_id, pub_key)
            seen = height
        if node.ended or now - moved_at > _STANDSTILL_SECONDS:
            raise RuntimeError(f"the chain is halted at height {seen}\n{_tail(node.log_file)}")
        for journal in journals:
            story.latencies += next(journal)
        yield height
        await asyncio.sleep(_POLL_SECONDS)


async def _height(node: _Node) -> int:
    """Return the latest block height, or 0 until the node responds."""
    try:
        status = await asyncio.to_thread(_rpc, f"{node.rpc}/status")
    except OSError, HTTPException:
        return 0
    return int(status["result"]["sync_info"]["latest_block_height"]) if "result" in status else 0


async def _commit(node: _Node, height: int) -> dict[str, Any]:
    answer = await asyncio.to_thread(_rpc, f"{node.rpc}/commit?height={height}")
    commit: dict[str, Any] = answer["result"]["signed_header"]["commit"]
    return commit


def _rpc(url: str) -> dict[str, Any]:
    """Return the JSON response to a GET request."""
    with urllib.request.urlopen(url, timeout=_RPC_SECONDS) as response:  # noqa: S310 - our own node
        answer: dict[str, Any] = json.load(response)
    return answer


def _judge(story: Story, oracle: Oracle, commit: dict[str, Any], chain_id: str, pub_key: bytes) -> None:
    """Pass a commit's precommit to the oracle as if it had been observed on the signer connection."""
    (signature,) = commit["signatures"]
    if signature["block_id_flag"] != _BLOCK_SIGNED:
        story.broken.append(f"height {commit['height']} was committed without the validator's signature")
        return
    parts = commit["block_id"]["parts"]
    block = BlockID(bytes.fromhex(commit["block_id"]["hash"]), parts["total"], bytes.fromhex(parts["hash"]))
    place = (MessageType.PRECOMMIT, int(commit["height"]), commit["round"], block, _time(signature["timestamp"]))
    request = encode_request(SignVoteRequest(chain_id, Vote(*place), skip_extension_signing=True))
    reply = encode_reply(VoteReply(Vote(*place, signature=base64.b64decode(signature["signature"]))))
    now = time.monotonic()
    oracle(Observation("rpc", 0, now, now, pub_key, request, reply))
    story.verified = oracle.signed
    story.double_signs = oracle.double_signs
    story.violations = [str(violation) for violation in oracle.violations]


def _time(text: str) -> Time:
    """Parse an RFC 3339 UTC timestamp with nanosecond precision, which `datetime` cannot represent."""
    whole, _, fraction = text.removesuffix("Z").partition(".")
    return Time(int(datetime.fromisoformat(f"{whole}+00:00").timestamp()), int(fraction.ljust(9, "0") or 0))


def _journal(log_file: Path) -> Iterator[list[float]]:
    """Tail a replica's log, yielding the latencies in milliseconds of the signatures since the last iteration."""
    with log_file.open(encoding="utf-8", errors="replace") as log:
        rest = ""
        while True:
            *lines, rest = (rest + log.read()).split("\n")
            yield [float(entry["ms"]) for entry in map(_entry, lines) if entry.get("event") == "signed"]


def _entry(line: str) -> dict[str, Any]:
    try:
        entry = json.loads(line)
    except ValueError:
        return {}
    return cast("dict[str, Any]", entry) if isinstance(entry, dict) else {}


def _tail(log_file: Path) -> str:
    return "\n".join(log_file.read_text(errors="replace").splitlines()[-20:])
