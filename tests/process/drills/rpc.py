"""The nodes that show the simulated chain over RPC, and their faults."""

import asyncio
import contextlib
import hashlib
from datetime import UTC, datetime
from http import HTTPStatus

from judge.chain import block_id
from judge.values import MessageType
from tests.process.drills.chain import OTHER_VALIDATORS
from tests.support.fake_rpc import ABSENT, NO_VOTE, Consensus, NodeState, commit_entry, vote_text

_PORT = 26657
_LATENCY_SECONDS = 0.015
"""The round trip to another site. Without it, waiting for an RPC response would cost a replica nothing."""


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
            target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            # A node holds its consensus lock while it waits for its signer.
            if self.is_silent or (self._is_validator and "consensus_state" in target):
                await reader.read()
                return
            if self.is_down or (self._is_validator and not self._chain.has_node):
                return
            await asyncio.sleep(_LATENCY_SECONDS)
            code, body = self._state().respond(target)
            head = f"HTTP/1.1 {code} {HTTPStatus(code).phrase}\r\nContent-Length: {len(body)}"
            writer.write(f"{head}\r\n\r\n{body}".encode())
            await writer.drain()

    @property
    def _height(self):
        return min(self.stuck_at or self._chain.height, self._chain.height)

    def _state(self):
        newest = self._chain.block(self._height - 1)
        node_id = hashlib.sha256(self.url.encode()).hexdigest()[:40]
        return NodeState(
            chain_id=self._chain.id,
            height=newest.height,
            node_info={"id": node_id, "version": "0.38.25"},
            sync_info={"latest_block_time": _rfc3339(newest.time), "catching_up": False},
            own_address=self._chain.validator if self._is_validator else node_id.upper(),
            powers_at=self._powers_at,
            commit_at=self._commit_at,
            consensus=self._consensus(),
        )

    def _powers_at(self, height):
        if height > self._height:
            return None
        return dict.fromkeys(filter(None, (self._chain.validator_at(height), *OTHER_VALIDATORS)), 10)

    def _commit_at(self, height):
        if height >= self._height:
            return None
        block = self._chain.block(height)
        identifier = block_id(height, 0)
        signatures = [commit_entry(address, _rfc3339(block.time), bytes(64)) for address in OTHER_VALIDATORS]
        if ours := self._chain.validator_at(height):
            vote = block.precommit
            signatures.insert(0, commit_entry(ours, _rfc3339(vote.time), vote.signature) if vote else ABSENT)
        parts = {"total": identifier.parts_total, "hash": identifier.parts_hash.hex().upper()}
        return {
            "round": 0,
            "block_id": {"hash": identifier.hash.hex().upper(), "parts": parts},
            "signatures": signatures,
        }

    def _consensus(self):
        height = self._height
        messages = self._chain.messages if height == self._chain.height else {}
        others = [NO_VOTE] * len(OTHER_VALIDATORS)
        prevotes = [_vote_text(messages.get(MessageType.PREVOTE)), *others]
        precommits = [_vote_text(messages.get(MessageType.PRECOMMIT)), *others]
        has_proposed = MessageType.PROPOSAL in messages
        return Consensus(
            height=height,
            rounds=[(prevotes, precommits)],
            peer_heights=[height] * self.peers,
            step=4,
            proposer=self._chain.validator_at(height) if has_proposed else OTHER_VALIDATORS[0],
            has_proposal=has_proposed,
        )


def _vote_text(vote):
    if vote is None:
        return NO_VOTE
    address, block, signature = (
        part.hex().upper() for part in (vote.validator_address, vote.block_id.hash, vote.signature)
    )
    kind = MessageType(vote.type).name
    return vote_text(address, vote.height, 0, kind, block=block, signature=signature, at=_rfc3339(vote.time))


def _rfc3339(time):
    return f"{datetime.fromtimestamp(time.seconds, UTC):%Y-%m-%dT%H:%M:%S}.{time.nanos:09d}Z"
