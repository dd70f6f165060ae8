"""The RPC calls that cmkms makes, each with its limits and its typed result."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from http import HTTPStatus
from typing import Final, TypeVar
from urllib.parse import quote

from msgspec import Raw, Struct
from msgspec.json import decode

from cmkms.nodes.rpc import replies
from cmkms.nodes.rpc.endpoint import CHECK_ADDRESS, Endpoint, Limits, RpcError

TIMEOUT_SECONDS: Final = 5.0
_CONSENSUS_STATE_SECONDS: Final = 20.0
"""Enough to receive three copies of a 21 MiB block at 40 Mbit/s."""

_SMALL_BYTES: Final = 256 * 1024
"""A status, the chain's parameters or an ABCI query: about 2 KiB."""
_LIST_BYTES: Final = 2 * 1024 * 1024
"""A commit or a page of validators: 250 bytes for each validator, or 5 KiB with post-quantum keys."""
_CONSENSUS_STATE_BYTES: Final = 8 * 1024 * 1024
"""Without the transactions: 100 rounds of 200 validators."""
_MAX_OBJECTS: Final = 65_536
"""Decoding many tiny objects would take several times the size of the response. A vote's text also counts as one."""

_PER_PAGE: Final = 100
"""CometBFT's maximum of validators per page (rpc/core/env.go)."""
_MAX_PAGES: Final = 10
_NANOSECONDS: Final = 10**9

_Result = TypeVar("_Result")


class _Envelope(Struct):
    """A JSON-RPC response. Sei answers a GET without one, with the bare result or the bare error.

    The parts stay undecoded, because a string can take four times its size in the response.
    """

    result: Raw = Raw()
    error: Raw = Raw()
    message: Raw = Raw()


class _Error(Struct):
    """A JSON-RPC error."""

    message: str = ""
    data: str | None = None


class NodeRpc:
    """The RPC of one node. Every call raises RpcError if it fails, or if the response has another form.

    The arguments are those of `Endpoint`.
    """

    def __init__(self, url: str, patience: float = TIMEOUT_SECONDS) -> None:
        self.endpoint: Final = Endpoint(url, patience)
        self.name: Final = self.endpoint.name

    def status(self, seconds: float = TIMEOUT_SECONDS, *, retry: bool = True) -> replies.Status:
        return self._call("/status", replies.Status, Limits(_SMALL_BYTES, seconds), retry=retry)

    def commit(self, height: int) -> replies.CommitResult:
        return self._call(f"/commit?height={height}", replies.CommitResult, Limits(_LIST_BYTES, TIMEOUT_SECONDS))

    def powers(self, seconds: float = TIMEOUT_SECONDS, height: int = 0) -> dict[str, int]:
        """Return each validator's voting power by address, at `height` or else at the height being voted on.

        `seconds` applies to each page.
        """
        at = f"&height={height}" if height else ""
        powers: dict[str, int] = {}
        for number in range(1, _MAX_PAGES + 1):
            target = f"/validators?page={number}&per_page={_PER_PAGE}{at}"
            page = self._call(target, replies.ValidatorsPage, Limits(_LIST_BYTES, seconds))
            powers |= {validator.address.upper(): validator.voting_power for validator in page.validators}
            if not page.validators or len(powers) >= min(page.total, _MAX_PAGES * _PER_PAGE):
                break
        return powers

    def consensus_state(self, idle_seconds: float = TIMEOUT_SECONDS) -> replies.ConsensusState:
        """Return the votes at the node's height, and its peers' heights, which `/consensus_state` would lack."""
        limits = Limits(_CONSENSUS_STATE_BYTES, _CONSENSUS_STATE_SECONDS, idle_seconds, replies.without_transactions)
        return self._call("/dump_consensus_state", replies.ConsensusState, limits)

    def evidence_params(self) -> replies.EvidenceParams:
        limits = Limits(_SMALL_BYTES, TIMEOUT_SECONDS)
        return self._call("/consensus_params", replies.ConsensusParamsResult, limits).consensus_params.evidence

    def query(self, path: str, data: bytes = b"") -> bytes:
        """Query the application. The result is empty if it has no such path or key."""
        target = f"/abci_query?path=%22{quote(path)}%22" + (f"&data=0x{data.hex()}" if data else "")
        response = self._call(target, replies.QueryResult, Limits(_SMALL_BYTES, TIMEOUT_SECONDS)).response
        return b"" if response.code else response.value or b""

    def malformed(self, call: str) -> RpcError:
        """Return the error for a response that cmkms cannot interpret."""
        return RpcError(f"{self.name}: the response to {call} has an unknown form; {CHECK_ADDRESS}")

    def _call(self, target: str, result: type[_Result], limits: Limits, *, retry: bool = True) -> _Result:
        call = target.partition("?")[0]
        status, body = self.endpoint.get(target, limits, retry=retry)
        if body.count(b"{") <= _MAX_OBJECTS:
            with suppress(ValueError, RecursionError):
                envelope = decode(body, type=_Envelope)
                if envelope.message or envelope.error not in (Raw(), Raw(b"null")):
                    reason = self.endpoint.quote(_error_text(envelope.error or Raw(body)))
                    raise RpcError(f"{self.name}: {call} failed with {reason}; see the node's log")
                if status == HTTPStatus.OK:
                    return decode(envelope.result or body, type=result, strict=False)
        if status != HTTPStatus.OK:
            raise RpcError(f"{self.name}: {call} failed with HTTP {status}; see the node's log")
        raise self.malformed(call)


def _error_text(error: Raw) -> str:
    """Raises ValueError if it has an unknown form."""
    if len(error) > _SMALL_BYTES:
        raise ValueError("too long for an error")
    decoded: _Error | str = decode(error, type=_Error | str)
    return decoded if isinstance(decoded, str) else decoded.data or decoded.message


def evidence_age(rpcs: Iterable[str]) -> tuple[int, float]:
    """Return for how many blocks, and seconds, two votes of one key count as evidence; zeros if no node answers."""
    for node in map(NodeRpc, rpcs):
        with suppress(RpcError):
            evidence = node.evidence_params()
            return evidence.max_age_num_blocks, evidence.max_age_duration / _NANOSECONDS
    return 0, 0.0
