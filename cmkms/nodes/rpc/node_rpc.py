"""A CometBFT RPC client for querying a sentry or the validator's node. Each call has its own limits and result type."""

import math
import threading
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

from msgspec import Raw, Struct, ValidationError
from msgspec.json import decode

from cmkms.common.background import in_background
from cmkms.nodes.rpc import replies
from cmkms.nodes.rpc.endpoint import CHECK_ADDRESS, Endpoint, Limits, RpcError
from cmkms.problems import Problem
from cmkms.problems.network import EndpointFails

DEFAULT_PORT: Final = 26657
TIMEOUT_SECONDS: Final = 5.0
_CONSENSUS_STATE_SECONDS: Final = 20.0
"""The timeout for a consensus state dump, enough to receive three copies of a 21 MiB block at 40 Mbit/s."""
_GENESIS_SECONDS: Final = 1.0
"""The timeout for the validators in a consensus state. The validator's own node does not respond during a vote."""
HANGING_VERSIONS: Final = frozenset({"0.34.28", "0.37.1"})
"""CometBFT releases that stop sending to a peer after a consensus state dump (see `PeerState.MarshalJSON`)."""

_SMALL_BYTES: Final = 256 * 1024
"""The size limit for a status, the consensus parameters or an ABCI query, which take about 2 KiB."""
_PAGE_BYTES: Final = 2 * 1024 * 1024
"""The size limit for a page of validators. Each takes 250 bytes, or 5 KiB if post-quantum."""
_LIST_BYTES: Final = 8 * 1024 * 1024
"""The size limit for a commit or a block's results. A commit by `MAX_VALIDATORS` takes up to 4 MB."""
_CONSENSUS_STATE_BYTES: Final = 48 * 1024 * 1024
"""The size limit for a consensus state without its blocks' contents, enough for 10 rounds of `MAX_VALIDATORS`."""
_MAX_OBJECTS: Final = 65_536
"""Upper bound on JSON objects, since tiny objects expand severalfold when decoded."""

MAX_VALIDATORS: Final = 10_000
"""`MaxVotesCount` in CometBFT's `types/vote_set.go`. A larger set could not commit a block."""
_PER_PAGE: Final = 100
"""CometBFT's maximum page size for validators (`rpc/core/env.go`)."""
_MAX_PAGES: Final = math.ceil(MAX_VALIDATORS / 30)
"""Enough pages even if a proxy reduces them to CometBFT's default size."""
_SEQUENTIAL_PAGES: Final = 4
"""The most pages after the first that are requested one by one."""
_CONNECTIONS: Final = 4
"""The number of connections over which any more pages are spread."""
_NANOSECONDS: Final = 10**9

_INVALID_PARAMS: Final = Raw(b"-32602")
"""The JSON-RPC error code for arguments that the node cannot parse."""
_UNKNOWN_REQUEST: Final = frozenset({("sdk", 6), ("store", 4), ("", 6)})
"""The codespaces and codes with which a Cosmos SDK application rejects a store or query path that it does not have."""
_CONSUMER_STORE: Final = "/store/ccvconsumer/key"
"""The query path of a store that only Interchain Security's consumer chains have."""
_MISSING_VERSION: Final = "version does not exist"
"""The log of a store query at a height that is pruned or not yet written. The SDK reports this failure with code 0."""


class _Envelope(Struct):
    """A JSON-RPC response. Sei omits the envelope for a GET and returns the bare result or error.

    The fields are left undecoded, because a decoded string can take four times its size in the response.
    """

    result: Raw = Raw()
    error: Raw = Raw()
    message: Raw = Raw()


class _Error(Struct):
    """A JSON-RPC error."""

    code: Raw = Raw()
    message: str = ""
    data: str | None = None


class _CallFailedError(RpcError):
    """The node responded with a JSON-RPC error."""


class _InvalidParamsError(_CallFailedError):
    """The node cannot parse the call's arguments."""


class MalformedError(RpcError):
    """cmkms cannot interpret a response. Its `body` may take megabytes, so the error should not be kept."""

    def __init__(self, problem: Problem, body: bytes | bytearray) -> None:
        super().__init__(problem)
        self.body: Final = body


class NodeRpc:
    """The RPC client for one node. It takes the same arguments as `Endpoint`.

    Every call raises `RpcError` if it fails or the response is malformed.
    """

    def __init__(self, url: str, patience: float = TIMEOUT_SECONDS, *, keep_alive: bool = False) -> None:
        self.endpoint: Final = Endpoint(url, patience, keep_alive=keep_alive)
        self.name: Final = self.endpoint.name
        self._clone = partial(NodeRpc, url, patience, keep_alive=True)
        self._page_of: dict[str, int] = {}
        """The page on which `find_members` last saw each address."""
        self._working_paths: set[str] = set()
        self._hex_prefix = "0x"

    def status(self, seconds: float = TIMEOUT_SECONDS, *, retry: bool = True) -> replies.Status:
        return self._call("/status", replies.Status, Limits(_SMALL_BYTES, seconds), retry=retry)

    def commit(self, height: int) -> replies.CommitResult:
        return self._call(f"/commit?height={height}", replies.CommitResult, Limits(_LIST_BYTES, TIMEOUT_SECONDS))

    def all_powers(self, height: int = 0, seconds: float = TIMEOUT_SECONDS) -> dict[str, int]:
        """Return every validator's voting power by address, at `height` or by default at the current height.

        The timeout `seconds` applies to each page. An incomplete set is an error.
        """
        validators = self._complete_set(self._read_validator_pages(seconds, height))
        return {address: validator.voting_power for address, validator in validators.items()}

    def find_members(self, addresses: Collection[str], seconds: float = TIMEOUT_SECONDS, height: int = 0) -> set[str]:
        """Return those of `addresses` that are in the validator set. If nothing has changed, this takes one request."""
        known = {address: page for address, page in self._page_of.items() if address in addresses}
        # A validator has one key in the set at a time, so its others do not matter while that one stays on its page.
        if len(known) == 1:
            ((address, page_number),) = known.items()
            with suppress(_CallFailedError):  # The set may have shrunk.
                page = self._read_page(page_number, seconds, height)
                members = _by_address([page]).keys() & addresses
                if address in members:
                    return members
        pages = self._read_validator_pages(seconds, height)
        found = {
            address: page_number
            for page_number, page in enumerate(pages, 1)
            for address in _by_address([page]).keys() & addresses
        }
        if not found and pages[0].total:
            self._complete_set(pages)  # Only the whole set can show that a key is absent.
        self._page_of = found
        return set(found)

    def proposers(self, height: int, turns: int) -> list[str]:
        """Predict the proposers of the `turns` heights after `height`, or none if the node omits the priorities.

        This follows `IncrementProposerPriority` in CometBFT's `types/validator_set.go`, for an unchanged set.
        """
        validators = self._complete_set(self._read_validator_pages(TIMEOUT_SECONDS, height))
        priorities = {
            address: validator.proposer_priority
            for address, validator in sorted(validators.items())
            if validator.proposer_priority is not None
        }
        if not priorities:
            return []
        total_power = sum(validator.voting_power for validator in validators.values())
        proposers = list[str]()
        for _ in range(turns):
            for address in priorities:
                priorities[address] += validators[address].voting_power
            proposer = max(priorities, key=priorities.__getitem__)  # The lowest address wins a tie.
            priorities[proposer] -= total_power
            proposers.append(proposer)
        return proposers

    def _complete_set(self, pages: Sequence[replies.ValidatorsPage]) -> dict[str, replies.Validator]:
        """Return the validators on these pages by address, or raise `RpcError` if any are missing."""
        validators = _by_address(pages)
        total = max(page.total for page in pages)
        if not validators or len(validators) < total:
            raise RpcError(
                EndpointFails.of(
                    self.name, f"/validators returned {len(validators)} of {total} validators", CHECK_ADDRESS
                )
            )
        return validators

    def _read_validator_pages(self, seconds: float, height: int) -> list[replies.ValidatorsPage]:
        """Return the pages of the validator set, in order. The timeout `seconds` applies to each."""
        try:
            first = self._read_page(1, seconds, height)
        except _CallFailedError:
            # The call may have failed because the chain has no block yet.
            initial = self._initial_validators(seconds)
            if not initial:
                raise
            return [replies.ValidatorsPage(initial, total=len(initial))]
        page_count = math.ceil(first.total / len(first.validators)) if first.validators else 1
        numbers = range(2, min(page_count, _MAX_PAGES) + 1)
        if len(numbers) <= _SEQUENTIAL_PAGES:
            return [first, *(self._read_page(number, seconds, height) for number in numbers)]
        # So many requests may span several blocks, each of which can reorder the set, so name the first page's height.
        return [first, *self._read_pages_concurrently(numbers, seconds, height or first.block_height)]

    def _read_pages_concurrently(
        self, numbers: Sequence[int], seconds: float, height: int
    ) -> list[replies.ValidatorsPage]:
        """Read pages over `_CONNECTIONS` connections, and stop at the first failure."""
        pages = dict[int, replies.ValidatorsPage]()
        has_failed = threading.Event()

        def read_share(share: Sequence[int]) -> None:
            client = self._clone()
            try:
                for number in share:
                    if not has_failed.is_set():
                        pages[number] = client._read_page(number, seconds, height)  # noqa: SLF001 - our own clone
            except RpcError:
                has_failed.set()
                raise
            finally:
                client.endpoint.disconnect()

        shares = (numbers[offset::_CONNECTIONS] for offset in range(_CONNECTIONS))
        readers = [in_background("rpc", partial(read_share, share)) for share in shares]
        for reader in readers:
            reader.result()
        return [pages[number] for number in numbers]

    def _read_page(self, number: int, seconds: float, height: int) -> replies.ValidatorsPage:
        height_parameter = f"&height={height}" if height else ""
        target = f"/validators?page={number}&per_page={_PER_PAGE}{height_parameter}"
        page = self._call(target, replies.ValidatorsPage, Limits(_PAGE_BYTES, seconds))
        if page.total > MAX_VALIDATORS:
            reason = f"it reports {page.total:,} validators, but CometBFT allows at most {MAX_VALIDATORS:,}"
            raise RpcError(EndpointFails.of(self.name, reason, CHECK_ADDRESS))
        if number > 1 and len(page.validators) > _PER_PAGE:
            raise self.malformed("/validators")  # Many such pages could exhaust our memory.
        return page

    def _initial_validators(self, seconds: float) -> list[replies.Validator]:
        """Return the validator set from the consensus state if the chain has no block yet, or else an empty list.

        Before the first block, `/validators` fails on any chain whose initial height is not 1.
        """
        with suppress(RpcError, ValueError):
            status = self.status(seconds)
            has_block = status.sync_info.latest_block_height > 0
            if has_block or status.node_info.version in HANGING_VERSIONS:
                return []
            validators = self.consensus_state(_GENESIS_SECONDS).round_state.validators
            if validators is not None:
                return decode(validators.validators, type=list[replies.Validator], strict=False)
        return []

    def adds_validator(self, height: int, pub_key: bytes) -> bool:
        """Return True if the block at `height` gives this key voting power, which takes effect two blocks later."""
        limits = Limits(_LIST_BYTES, TIMEOUT_SECONDS)
        updates = self._call(f"/block_results?height={height}", replies.BlockResults, limits).validator_updates
        return any(update.power and update.has_key(pub_key) for update in updates or ())

    def consensus_state(self, idle_seconds: float = TIMEOUT_SECONDS) -> replies.ConsensusState:
        """Return the votes at the node's height and its peers' heights. `/consensus_state` would omit the latter."""
        limits = Limits(_CONSENSUS_STATE_BYTES, _CONSENSUS_STATE_SECONDS, idle_seconds, replies.without_block_contents)
        return self._call("/dump_consensus_state", replies.ConsensusState, limits)

    def evidence_params(self) -> replies.EvidenceParams:
        limits = Limits(_SMALL_BYTES, TIMEOUT_SECONDS)
        return self._call("/consensus_params", replies.ConsensusParamsResult, limits).consensus_params.evidence

    def query(self, path: str, data: bytes = b"") -> bytes | None:
        """Send an ABCI query. The result is empty if the key does not exist, and None if the path does not.

        The SDK reports a missing path as "unknown request", but also uses that code for errors that have none of their
        own. For a path that has worked before, it therefore counts as a failure.
        """
        try:
            response = self._query(path, data)
        except _InvalidParamsError:
            # CometBFT requires `0x` before hex data, and Sei rejects it, so switch to the other form.
            self._hex_prefix = "" if self._hex_prefix else "0x"
            response = self._query(path, data)
        is_unknown_request = (response.codespace, response.code) in _UNKNOWN_REQUEST
        if is_unknown_request and path not in self._working_paths:
            return None
        if response.code or _MISSING_VERSION in response.log:
            reason = self.endpoint.quote(response.log or f"code {response.code}")
            raise RpcError(
                EndpointFails.of(self.name, f"/abci_query for {path} failed with {reason}", "see the node's log")
            )
        self._working_paths.add(path)
        return response.value or b""

    def _query(self, path: str, data: bytes) -> replies.QueryResponse:
        target = f"/abci_query?path=%22{quote(path)}%22"
        if data:
            target += f"&data={self._hex_prefix}{data.hex()}"
        return self._call(target, replies.QueryResult, Limits(_SMALL_BYTES, TIMEOUT_SECONDS)).response

    def malformed(self, call: str, body: bytes | bytearray = b"") -> MalformedError:
        """Return the error for a response that cmkms cannot interpret."""
        return MalformedError(
            EndpointFails.of(self.name, f"the response to {call} has an unexpected format", CHECK_ADDRESS), body
        )

    def _call[Result](self, target: str, result_type: type[Result], limits: Limits, *, retry: bool = True) -> Result:
        """Request `target` and decode its result. Raises `RpcError` for a JSON-RPC error or a malformed response."""
        call = target.partition("?")[0]
        status, body = self.endpoint.get(target, limits, retry=retry)
        # The text of a vote has a brace too, but is not an object.
        is_safe_to_decode = body.count(b"{") - body.count(b'"Vote{') <= _MAX_OBJECTS
        if is_safe_to_decode:
            with suppress(ValueError, RecursionError):  # A body that cannot be decoded is reported below.
                envelope = decode(body, type=_Envelope)
                # Sei sends an error without the envelope, so its `message` is at the top level.
                has_error = envelope.error not in (Raw(), Raw(b"null"))
                if envelope.message or has_error:
                    raise self._call_failed(call, _decode_error(envelope.error or Raw(body)))
                if status == HTTPStatus.OK:
                    return _decode_result(envelope, body, result_type)
        if status != HTTPStatus.OK:
            raise RpcError(EndpointFails.of(self.name, f"{call} failed with HTTP {status}", "see the node's log"))
        raise self.malformed(call, body)

    def _call_failed(self, call: str, error: _Error) -> _CallFailedError:
        error_type = _InvalidParamsError if error.code == _INVALID_PARAMS else _CallFailedError
        reason = self.endpoint.quote(error.data or error.message)
        return error_type(EndpointFails.of(self.name, f"{call} failed with {reason}", "see the node's log"))


def _by_address(pages: Iterable[replies.ValidatorsPage]) -> dict[str, replies.Validator]:
    return {validator.address.upper(): validator for page in pages for validator in page.validators}


def _decode_result[Result](envelope: _Envelope, body: bytearray, result_type: type[Result]) -> Result:
    """Decode a call's result, which may use Go's field names. Raises `ValueError` if its format is unknown."""
    encoded = envelope.result or body  # Sei sends the result without the envelope.
    try:
        return decode(encoded, type=result_type, strict=False)
    except ValidationError:
        has_go_field_names = b'"Height"' in body
        if not has_go_field_names:
            raise
        return decode(replies.with_cometbft_names(bytes(encoded)), type=result_type, strict=False)


def _decode_error(error: Raw) -> _Error:
    """Decode a JSON-RPC error. Raises `ValueError` if its format is unknown."""
    if len(error) > _SMALL_BYTES:
        raise ValueError("the error is too long")
    decoded: _Error | str = decode(error, type=_Error | str)
    return _Error(message=decoded) if isinstance(decoded, str) else decoded


def evidence_age(rpcs: Iterable[str]) -> tuple[int, float]:
    """Return the chain's maximum evidence age in blocks and in seconds, or zeros if it is unknown.

    It is unknown on a consumer chain, whose provider punishes double-signs regardless of the consumer's parameters.
    """
    for node in map(NodeRpc, rpcs):
        with suppress(RpcError):
            if node.query(_CONSUMER_STORE, b"\x00") is not None:
                break
            evidence = node.evidence_params()
            return evidence.max_age_num_blocks, evidence.max_age_duration / _NANOSECONDS
    return 0, 0.0
