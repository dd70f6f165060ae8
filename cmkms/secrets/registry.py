"""Discover the key servers from an Ethereum registry contract over JSON-RPC.

We call `getNodeInfos()`, which is defined in configs/KmsRegistry.sol.
"""

import asyncio
import re
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

import httpx

from cmkms.common.binary import inert
from cmkms.core.errors import CmkmsError, ConfigError, UnavailableError
from cmkms.core.json_text import read_json
from cmkms.secrets.config import Operator
from cmkms.secrets.encoding import decoded, from_hex
from cmkms.secrets.http_client import fetch, is_authenticated

_GET_NODE_INFOS: Final = "0xf05b4526"
"""The function selector: the first four bytes of the Keccak-256 hash of `getNodeInfos()`."""

_ADDRESS_BYTES: Final = 20
_WORD: Final = 32
_MAX_SERVERS: Final = 64
_MAX_ANSWER_BYTES: Final = 256 * 1024
_ANSWER_SECONDS: Final = 10.0


def contract_address(text: str) -> str:
    """Validate and normalize a contract address. Raises `ConfigError` if it is invalid."""
    address = decoded(from_hex, text)
    if len(address) != _ADDRESS_BYTES:
        raise ConfigError("--registry (KMS_REGISTRY): expected a contract address of 20 hex-encoded bytes")
    return f"0x{address.hex()}"


def endpoints(rpc_urls: str) -> list[str]:
    """Split the comma-separated `rpc_urls`. Raises `ConfigError` if a response from one could be forged."""
    urls = [url.strip() for url in rpc_urls.split(",")]
    for url in urls:
        if not is_authenticated(url):
            raise ConfigError(
                f"--rpc-url (KMS_RPC_URL): {_host(url)} decides who receives shares, so it must be an https URL or on "
                "loopback"
            )
    return urls


async def read_registry(http: httpx.AsyncClient, rpc_urls: str, address: str) -> Mapping[str, Operator]:
    """Return the key servers by ID, provided that a majority of the comma-separated `rpc_urls` agree.

    Raises:
        UnavailableError: If there is no such majority.
    """
    urls = endpoints(rpc_urls)
    call = {"to": address, "data": _GET_NODE_INFOS}
    request = {"jsonrpc": "2.0", "id": 1, "method": "eth_call", "params": [call, "latest"]}

    async def ask(url: str) -> Mapping[str, Operator] | UnavailableError:
        try:
            answer = await fetch(http, "POST", url, max_bytes=_MAX_ANSWER_BYTES, seconds=_ANSWER_SECONDS, json=request)
            return read_listing(read_json(answer.body))
        except (CmkmsError, ValueError) as error:
            reason = str(error) if isinstance(error, CmkmsError) else f"{url}: the response is not JSON"
            # The URL may contain an API key, so show only its host.
            return UnavailableError(reason.replace(url, _host(url)))

    answers = await asyncio.gather(*map(ask, urls))
    listings = [answer for answer in answers if not isinstance(answer, UnavailableError)]
    for listing in listings:
        has_majority = 2 * listings.count(listing) > len(urls)
        if has_majority:
            return listing
    errors = Counter(str(answer) for answer in answers if isinstance(answer, UnavailableError))
    if errors:
        commonest, _ = errors.most_common(1)[0]
        raise UnavailableError(commonest)
    raise UnavailableError(f"{', '.join(map(_host, urls))}: the endpoints disagree on the list of key servers")


def _host(url: str) -> str:
    """Return only a URL's scheme and host, because the rest may contain a provider's API key."""
    match = re.prefixmatch(r"(\w+://)(?:[^/?#]*@)?([^/?#]+)", url)
    return match[1] + match[2] if match else "--rpc-url"


def read_listing(answer: Any) -> Mapping[str, Operator]:
    """Parse a JSON-RPC response into key servers by ID. Raises `UnavailableError` if it is invalid."""
    try:
        if "error" in answer:
            raise UnavailableError(f"the chain returned an error: {inert(answer['error'])[:200]}")
        data = bytes.fromhex(answer["result"].removeprefix("0x"))
        # In the Solidity ABI, the first word is the array's offset. The array starts with its length.
        array_start = _read_number(data, 0)
        count = _read_number(data, array_start)
        if not 0 < count <= _MAX_SERVERS:
            raise UnavailableError(f"the registry lists {count} key servers; expected 1 to {_MAX_SERVERS}")
        # Next comes a table with each entry's offset, relative to the start of that table.
        table_start = array_start + _WORD
        offsets = [_read_number(data, table_start + _WORD * index) for index in range(count)]
        operators = [_decode_operator(data, table_start + offset) for offset in offsets]
    except ValueError, KeyError, TypeError, AttributeError:
        raise UnavailableError(
            "the registry did not return a list of key servers; check that --registry is a contract that implements "
            "getNodeInfos()"
        ) from None
    listed = {server.id: server for server in operators}
    if len(listed) < count:
        raise UnavailableError("the registry lists two key servers with the same ID")
    return listed


def _decode_operator(data: bytes, at: int) -> Operator:
    """Decode a `(uint256 id, string url, bytes32 publicKey)` tuple."""
    # The second word is the offset of the URL, which is stored as a length followed by the text.
    url_at = at + _read_number(data, at + _WORD)
    url = _read_bytes(data, url_at + _WORD, size=_read_number(data, url_at)).decode()
    if not url.startswith(("http://", "https://")):
        raise ValueError("not an HTTP URL")
    public_key = _read_bytes(data, at + 2 * _WORD, size=_WORD)
    return Operator(id=str(_read_number(data, at)), url=url.rstrip("/"), public_key=public_key)


def _read_number(data: bytes, at: int) -> int:
    """Read a 32-byte integer that is an ID, a length or an offset, and must therefore be small."""
    number = int.from_bytes(_read_bytes(data, at, _WORD))
    if number >= 1 << 31:
        raise ValueError("too large")
    return number


def _read_bytes(data: bytes, at: int, size: int) -> bytes:
    chunk = data[at : at + size]
    if len(chunk) != size:
        raise ValueError("truncated data")
    return chunk
