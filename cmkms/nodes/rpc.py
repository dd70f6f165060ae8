"""Reads the chain's state, and this validator's part in it, from a node's RPC. Blocks."""

from __future__ import annotations

import json
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

from cmkms.core.errors import UnavailableError
from cmkms.core.json_text import read_json
from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.names import KeyId, chain_of, signs_for
from cmkms.core.votes.signbytes import CanonicalMessage, encode_sign_bytes
from cmkms.core.votes.values import NIL_BLOCK, BlockID, PartSetHeader, SignedMsgType, Timestamp
from cmkms.monitoring.status import OnChain, duration, unix
from cmkms.privval.framing import read_fields

TIMEOUT_SECONDS: Final = 5.0
_MAX_BYTES: Final = 256 * 1024 * 1024
"""A node's consensus state contains the block three times, in base64, and a block may have 53 MiB."""
_MAX_SHOWN: Final = 50
"""Characters of a chain's id."""
_OK: Final = 200
_BEHIND_SECONDS: Final = 120.0
"""Most chains have a block every few seconds. Behind an older one, newer signatures are unknown."""
_COMMITS: Final = 3
"""Blocks that are searched for a signature, because one may have come late."""
_PER_PAGE: Final = 100
"""CometBFT's maximum of validators per answer (rpc/core/env.go)."""
_MAX_PAGES: Final = 10
ABSENT: Final = 1
_COMMIT: Final = 2
"""BlockIDFlagAbsent and BlockIDFlagCommit (CometBFT types/block.go)."""

_SIGNING_INFO: Final = b"\x01\x14"
"""The prefix of a validator's signing info, before its address of 20 bytes (Cosmos SDK x/slashing/types/keys.go)."""
_PARAMS: Final = "/cosmos.slashing.v1beta1.Query/Params"
_MISSED, _WINDOW, _MIN_SIGNED = 6, 1, 2
"""Fields of ValidatorSigningInfo and Params (proto/cosmos/slashing/v1beta1/slashing.proto)."""
_NANOSECONDS: Final = 10**9
_DECIMALS: Final = 10**18
"""The SDK encodes a decimal as an integer with this factor."""


class NodeRpc:
    """Requests from one address, without proxies and redirects."""

    def __init__(self, url: str) -> None:
        """`url` is as `parse_rpc` returns it."""
        parts = urlsplit(url)
        # The rest of the URL often contains a provider's key.
        self.name: Final = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        self._host, self._port = parts.hostname or "", parts.port
        self._tls, self._path, self._url_query = parts.scheme == "https", parts.path.rstrip("/"), parts.query
        self._headers: dict[str, str] = {}
        if parts.username is not None:
            login = f"{unquote(parts.username)}:{unquote(parts.password or '')}".encode()
            self._headers["authorization"] = f"Basic {b64encode(login).decode()}"
        self.votes: tuple[tuple[bytes, bytes], ...] = ()
        """The last precommits of this validator that `chain_status` found: sign-bytes and signature, not verified."""

    def ask(self, path: str, seconds: float = TIMEOUT_SECONDS) -> Any:
        """Return the result of a call. Raises UnavailableError, and ValueError for an invalid answer."""
        kind = HTTPSConnection if self._tls else HTTPConnection
        target = self._path + path
        if self._url_query:  # A provider wants its key in the query.
            target += f"{'&' if '?' in target else '?'}{self._url_query}"
        connection = kind(self._host, self._port, timeout=seconds)
        try:
            connection.request("GET", target, headers=self._headers)
            with connection.getresponse() as answer:
                body = answer.read(_MAX_BYTES)
        except (OSError, HTTPException) as error:
            why = getattr(error, "strerror", None) or str(error) or type(error).__name__
            raise UnavailableError(f"{self.name}: no answer: {why}. Is that the RPC of a node that runs?") from None
        finally:
            connection.close()
        if answer.status != _OK:
            raise UnavailableError(f"{self.name}: it answered {answer.status} {answer.reason}")
        return read_json(body)["result"]

    def chain_status(self, key_id: KeyId, address: str) -> OnChain:
        """Return the chain's view of this validator. Never raises: `trouble` says why nothing is known."""
        self.votes = ()
        try:
            status = self.ask("/status")
            network = str(status["node_info"]["network"])
            if not signs_for(key_id, network):
                return OnChain(trouble=f"{self.name} is a node of {network[:_MAX_SHOWN]}, not of {chain_of(key_id)}")
            height = int(status["sync_info"]["latest_block_height"])
            if (height or status["sync_info"].get("catching_up")) and (why := _why_behind(status["sync_info"])):
                return OnChain(height=height, trouble=f"{self.name} shows nothing current: {why}", is_behind=True)
            newest = range(height, max(height - _COMMITS, 0), -1)
            signed = max([block for block in newest if self._find_signature(network, block, address)], default=0)
            is_outside, missed, window, allowed = False, 0, 0, 0
            with suppress(UnavailableError, KeyError, TypeError):  # A proxy may let only some calls through.
                is_outside = not signed and address.upper() not in self.powers()
            with suppress(UnavailableError):
                missed, window, allowed = self._slashing(bytes.fromhex(address))
            return OnChain(height, signed, missed, window, allowed, is_outside=is_outside)
        except UnavailableError as error:
            return OnChain(trouble=str(error))
        except (KeyError, TypeError, ValueError, AttributeError, WireFormatError):
            return OnChain(trouble=f"{self.name}: what answers is not a node's RPC")

    def powers(self, seconds: float = TIMEOUT_SECONDS, height: int = 0) -> dict[str, int]:
        """Return the voting power of each validator by address, at a height; 0: at the one that is voted on.

        Raises the errors of `ask`; `seconds` is for each page.
        """
        at = f"&height={height}" if height else ""
        powers: dict[str, int] = {}
        for page in range(1, _MAX_PAGES + 1):
            answer = self.ask(f"/validators?page={page}&per_page={_PER_PAGE}{at}", seconds)
            powers |= {str(row["address"]).upper(): int(row["voting_power"]) for row in answer["validators"]}
            if not answer["validators"] or len(powers) >= int(answer["total"]):
                break
        return powers

    def _find_signature(self, chain_id: str, height: int, address: str) -> bool:
        """Return whether the commit of this height has the validator's signature, and store it in `votes`."""
        commit = self.ask(f"/commit?height={height}")["signed_header"]["commit"]
        for signature in commit["signatures"]:
            if signature["validator_address"] == address and signature["block_id_flag"] != ABSENT:
                vote = _vote_in(chain_id, commit, signature)
                self.votes += () if vote is None else (vote,)
                return True
        return False

    def _slashing(self, address: bytes) -> tuple[int, int, int]:
        """Return missed blocks, the window, and how many may be missed; zeros on a chain without slashing."""
        info = read_fields(self._query("/store/slashing/key", _SIGNING_INFO + address))
        params = read_fields(bytes(read_fields(self._query(_PARAMS, b"")).get(1, b"")))
        window, min_signed = int(params.get(_WINDOW, 0)), params.get(_MIN_SIGNED, b"0")
        required = (window * int(min_signed) + _DECIMALS // 2) // _DECIMALS
        return int(info.get(_MISSED, 0)), window, window - required

    def _query(self, path: str, data: bytes) -> bytes:
        """Query the application; empty if it does not know the path."""
        given = f"&data=0x{data.hex()}" if data else ""
        response = self.ask(f"/abci_query?path={quote(json.dumps(path))}{given}")["response"]
        return b64decode(response.get("value") or "") if not response.get("code") else b""


def evidence_age(rpcs: Iterable[str]) -> tuple[int, float]:
    """Return for how many blocks, and seconds, two votes of one key count as evidence; zeros if no node answers."""
    for node in map(NodeRpc, rpcs):
        with suppress(UnavailableError, KeyError, TypeError, ValueError):
            evidence = node.ask("/consensus_params")["consensus_params"]["evidence"]
            return int(evidence["max_age_num_blocks"]), int(evidence["max_age_duration"]) / _NANOSECONDS
    return 0, 0.0


def _vote_in(chain_id: str, commit: dict[str, Any], signature: dict[str, Any]) -> tuple[bytes, bytes] | None:
    """Return the sign-bytes and signature of one precommit in a commit; None if it has an unknown form."""
    try:
        block, parts = commit["block_id"], commit["block_id"]["parts"]
        signed = BlockID(bytes.fromhex(block["hash"]), PartSetHeader(int(parts["total"]), bytes.fromhex(parts["hash"])))
        second, _, fraction = str(signature["timestamp"]).removesuffix("Z").partition(".")
        seconds = int(datetime.fromisoformat(second).replace(tzinfo=UTC).timestamp())
        vote = CanonicalMessage(
            SignedMsgType.PRECOMMIT,
            int(commit["height"]),
            int(commit["round"]),
            0,
            signed if signature["block_id_flag"] == _COMMIT else NIL_BLOCK,
            Timestamp(seconds, int(fraction.ljust(9, "0") or 0)),
            chain_id,
        )
        return encode_sign_bytes(vote), b64decode(signature["signature"])
    except (KeyError, TypeError, ValueError, AttributeError):
        return None


def _why_behind(sync: dict[str, Any]) -> str:
    """Return why a node does not know the newest blocks; empty if it does, by this machine's clock."""
    if sync.get("catching_up"):
        return "the node is still catching up"
    newest = unix(str(sync.get("latest_block_time", "")))
    age = 0.0 if newest is None else time.time() - newest
    if age > _BEHIND_SECONDS:
        return f"its newest block is {duration(age)} old. The chain stands still, or that node has no peers"
    return ""
