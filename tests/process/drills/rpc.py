"""A fake CometBFT RPC endpoint for the simulated chain."""

import asyncio
import contextlib
import hashlib
import json
from base64 import b64encode
from datetime import UTC, datetime
from urllib.parse import parse_qs, urlsplit

from judge.chain import block_id
from judge.values import MessageType
from tests.process.drills.chain import OTHER_VALIDATORS

_PORT = 26657
_LATENCY_SECONDS = 0.015
"""The round trip to another site. Without it, waiting for an RPC response would cost a replica nothing."""
_ABSENT = {"block_id_flag": 1, "validator_address": "", "timestamp": "0001-01-01T00:00:00Z", "signature": None}


class RpcNode:
    """A sentry, or the validator's own node if `is_validator` is set."""

    def __init__(self, chain, host, *, is_validator=False):
        self.url = f"http://{host}:{_PORT}"
        self.is_silent = False
        """Whether it accepts connections but never responds."""
        self.is_down = False
        """Whether it closes connections without responding."""
        self.stuck_at = None
        """The height at which it stopped syncing, if any. It does not report that it is behind."""
        self.peers = len(OTHER_VALIDATORS)
        self._chain = chain
        self._host = host
        self._is_validator = is_validator
        self._server = None

    async def start(self):
        self._server = await asyncio.start_server(self._serve, self._host, _PORT)

    def close(self):
        if self._server:
            self._server.close()

    def recover(self):
        self.is_silent = False
        self.is_down = False
        self.stuck_at = None
        self.peers = len(OTHER_VALIDATORS)

    async def _serve(self, reader, writer):
        ended = (OSError, asyncio.IncompleteReadError, asyncio.CancelledError)
        with contextlib.closing(writer), contextlib.suppress(*ended):
            url = urlsplit((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
            # A node holds its consensus lock while it waits for its signer.
            if self.is_silent or (self._is_validator and url.path.endswith("consensus_state")):
                await reader.read()
                return
            if self.is_down or (self._is_validator and not self._chain.has_node):
                return
            await asyncio.sleep(_LATENCY_SECONDS)
            result = self._respond(url.path, int(parse_qs(url.query).get("height", ["0"])[0]))
            status = "200 OK" if result else "500 Internal Server Error"
            content = {"result": result} if result else {"error": {"code": -32603, "message": "Internal error"}}
            body = json.dumps({"jsonrpc": "2.0", "id": -1, **content})
            writer.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
            await writer.drain()

    @property
    def _height(self):
        return min(self.stuck_at or self._chain.height, self._chain.height)

    def _respond(self, path, height):
        match path:
            case "/status":
                return self._status()
            case "/validators" if height <= self._height:
                return self._validators(height or self._height)
            case "/commit" if height < self._height:
                return self._commit(height or self._height - 1)
            case "/dump_consensus_state":
                return self._consensus_state()
            case "/consensus_params":
                evidence = {"max_age_num_blocks": "100000", "max_age_duration": str(48 * 3600 * 10**9)}
                return {"consensus_params": {"evidence": evidence}}
            case "/abci_query":
                return {"response": {"code": 6, "log": "unknown query path"}}
        return None

    def _status(self):
        newest = self._chain.block(self._height - 1)
        node_id = hashlib.sha256(self.url.encode()).hexdigest()[:40]
        return {
            "node_info": {"id": node_id, "network": self._chain.id, "version": "0.38.25"},
            "sync_info": {
                "latest_block_height": str(newest.height),
                "latest_block_time": _rfc3339(newest.time),
                "catching_up": False,
            },
            "validator_info": {"address": self._chain.validator if self._is_validator else node_id.upper()},
        }

    def _validators(self, height):
        addresses = filter(None, (self._chain.validator_at(height), *OTHER_VALIDATORS))
        rows = [{"address": address, "voting_power": "10"} for address in addresses]
        return {"block_height": str(height), "validators": rows, "count": str(len(rows)), "total": str(len(rows))}

    def _commit(self, height):
        block = self._chain.block(height)
        identifier = block_id(height, 0)
        signatures = [_signature(address, block.time, bytes(64)) for address in OTHER_VALIDATORS]
        if ours := self._chain.validator_at(height):
            vote = block.precommit
            signatures.insert(0, _signature(ours, vote.time, vote.signature) if vote else _ABSENT)
        parts = {"total": identifier.parts_total, "hash": identifier.parts_hash.hex().upper()}
        commit = {
            "height": str(height),
            "round": 0,
            "block_id": {"hash": identifier.hash.hex().upper(), "parts": parts},
            "signatures": signatures,
        }
        header = {"chain_id": self._chain.id, "height": str(height), "time": _rfc3339(block.time)}
        return {"signed_header": {"header": header, "commit": commit}, "canonical": height < self._height - 1}

    def _consensus_state(self):
        height = self._height
        messages = self._chain.messages if height == self._chain.height else {}
        position = {"height": str(height), "round": 0, "step": 4}
        others = ["nil-Vote"] * len(OTHER_VALIDATORS)
        votes = {
            "round": 0,
            "prevotes": [_vote_text(messages.get(MessageType.PREVOTE)), *others],
            "precommits": [_vote_text(messages.get(MessageType.PRECOMMIT)), *others],
        }
        has_proposed = MessageType.PROPOSAL in messages
        proposer = {"address": self._chain.validator_at(height) if has_proposed else OTHER_VALIDATORS[0]}
        state = {
            **position,
            "validators": {**self._validators(height), "proposer": proposer},
            "proposal": position if has_proposed else None,
            "votes": [votes],
        }
        return {"round_state": state, "peers": [{"peer_state": {"round_state": position}}] * self.peers}


def _signature(address, time, signature):
    encoded = b64encode(signature).decode()
    return {"block_id_flag": 2, "validator_address": address, "timestamp": _rfc3339(time), "signature": encoded}


def _vote_text(vote):
    if vote is None:
        return "nil-Vote"
    kind = MessageType(vote.type).name
    address, block, signature = (
        part[:6].hex().upper() for part in (vote.validator_address, vote.block_id.hash, vote.signature)
    )
    position = f"{vote.height}/00/SIGNED_MSG_TYPE_{kind}({kind.title()})"
    return f"Vote{{0:{address} {position} {block} {signature} 000000000000 @ {_rfc3339(vote.time)}}}"


def _rfc3339(time):
    return f"{datetime.fromtimestamp(time.seconds, UTC):%Y-%m-%dT%H:%M:%S}.{time.nanos:09d}Z"
