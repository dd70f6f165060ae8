"""The RPC client against slow, oversized, rate-limited, misconfigured and nonstandard endpoints."""

import json
import re
import socket
import socketserver
import ssl
import threading
import time
import tracemalloc
from base64 import b64encode
from contextlib import contextmanager, suppress
from email.utils import formatdate
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cmkms.core.votes.hrs import MAX_HEIGHT
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.replies import without_block_contents
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.certificates import certify
from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.web_server import web

STATUS = {"node_info": {"network": "c-1"}, "sync_info": {"latest_block_height": "7"}}
GOOD = (200, json.dumps({"jsonrpc": "2.0", "id": -1, "result": STATUS}).encode())
OK = b"HTTP/1.1 200 OK\r\n\r\n"
MIB = 1024 * 1024
_UNIQUE = count()


@contextmanager
def raw(chunks, requests=None, pause=0.0):
    """Yield the URL of a server that sends these bytes after each request."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            request = self.request.recv(65536)
            if requests is not None:
                requests.append(request)
            with suppress(OSError):
                for chunk in chunks:
                    self.request.sendall(chunk)
                    time.sleep(pause)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@contextmanager
def scripted(*responses, times=None):
    """Yield a URL that returns these responses in turn. Its path is unique because backoff is shared per URL."""
    remaining = iter(responses)

    def answer(*_):
        if times is not None:
            times.append(time.monotonic())
        return next(remaining)

    with web(answer) as url:
        yield f"{url}/{next(_UNIQUE)}"


def failure(url, **how):
    with pytest.raises(RpcError) as raised:
        NodeRpc(url, **how).status()
    return str(raised.value)


def test_request_has_a_user_agent_and_the_login_path_and_query_of_the_url():
    requests = []
    with raw([OK, GOOD[1]], requests) as url:
        NodeRpc(url.replace("//", "//me:p%C3%A4ss@") + "/v1/a b/?key=1").status()
    (request,) = requests
    assert request.startswith(b"GET /v1/a%20b/status?key=1 HTTP/1.1\r\n")
    assert b"\r\nUser-Agent: cmkms/" in request
    assert b"Basic " + b64encode("me:päss".encode()) in request


@pytest.mark.parametrize("head", [b"", b"HTTP/1.1 200 OK\r\nX: ", OK], ids=["status line", "header", "body"])
def test_deadline_covers_a_response_that_arrives_byte_by_byte(head):
    with raw([head, *[b" "] * 3000], pause=0.02) as url, pytest.raises(RpcError, match=r"timed out|too slow"):
        NodeRpc(url).status(0.2)


def peak_memory(call):
    tracemalloc.start()
    try:
        return call(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_endless_response_is_abandoned_at_the_limit():
    with raw([OK, *[b" " * MIB] * 400]) as url:
        message, peak = peak_memory(lambda: failure(url))
    assert "/status: the response is larger than 256 KiB" in message
    assert peak < MIB


@pytest.mark.parametrize("transactions", [b'"' + b"A" * MIB + b'",', b'"QUFBQQ==",' * 95_000], ids=["large", "small"])
def test_consensus_state_with_three_blocks_of_21_mib_needs_little_memory(transactions):
    state = [OK, b'{"result":{"round_state":{"height":"8","round":0,']
    for name in (b"proposal", b"locked", b"valid"):
        state += [b'"%s_block":{"data":{"txs": [' % name, *[transactions] * 28, b'""]}},']
    state.append(b'"votes":[]},"peers":[{"peer_state":{"round_state":{"height":"9"}}}]}}')
    with raw(state) as url:
        result, peak = peak_memory(NodeRpc(url).consensus_state)
    assert (result.round_state.height, result.peers[0].peer_state.round_state.height) == (8, 9)
    assert peak < 2 * MIB


@pytest.mark.parametrize("field", ['"error":%s', '"round_state":{"validators":{"proposer":{"address":%s}}}'])
def test_huge_string_is_never_decoded_and_no_failed_response_is_retained(field):
    text = json.dumps("\N{LOCK}" + "x" * 7 * MIB, ensure_ascii=False)
    dump = f"{{{field % text}}}".encode()

    def answer(_method, path, _data):
        # A chain without blocks has no commit to request first.
        return 200, dump if path == "/dump_consensus_state" else GOOD[1].replace(b'"7"', b'"0"')

    with web(answer) as url:
        witness = RpcObserver(NodeRpc(url), "c-1", "AB" * 20)
        _, peak = peak_memory(lambda: [[*witness.show(MAX_HEIGHT)] for _ in range(3)])
    assert ("unknown format" in str(witness.problem), peak < 12 * MIB) == (True, True)


def test_response_with_too_many_objects_is_not_decoded():
    rounds = b'{"round":0,"prevotes":[],"precommits":[]},' * 150_000
    body = b'{"round_state":{"height":1,"round":0,"votes":[%s]},"peers":[]}' % rounds[:-1]
    with raw([OK, body]) as url, pytest.raises(RpcError, match="unexpected format"):
        NodeRpc(url).consensus_state()


@given(
    st.lists(st.tuples(st.lists(st.binary().map(b64encode).map(bytes.decode)), st.sampled_from(['"txs":[', "]", ""]))),
    st.integers(1, 40),
    st.sampled_from([None, 2]),
)
def test_only_transactions_are_dropped_regardless_of_chunk_boundaries(blocks, size, indent):
    text = json.dumps([{"memo": memo, "txs": txs, "votes": [memo]} for txs, memo in blocks], indent=indent).encode()
    kept = b"".join(without_block_contents(text[start : start + size] for start in range(0, len(text), size)))
    assert json.loads(kept) == [{"memo": memo, "txs": [], "votes": [memo]} for _, memo in blocks]


@pytest.mark.parametrize("status", [429, 503])
def test_call_is_retried_after_retry_after_delay(status):
    times = []
    with scripted((status, b"", ("Retry-After", "1")), GOOD, times=times) as url:
        assert NodeRpc(url, patience=30).status().sync_info.latest_block_height == 7
    assert times[1] - times[0] >= 1


def test_backoff_doubles_without_a_usable_retry_after():
    times = []
    with scripted((429, b""), (429, b"", ("Retry-After", "soon")), GOOD, times=times) as url:
        NodeRpc(url, patience=30).status()
    assert (times[1] - times[0] >= 0.25, times[2] - times[1] >= 0.5) == (True, True)


@pytest.mark.parametrize(
    "retry_after", ["86400", formatdate(time.time() + 86400, usegmt=True)], ids=["seconds", "date"]
)
def test_no_client_sends_a_request_during_a_long_backoff(retry_after):
    times = []
    with scripted((429, b"", ("Retry-After", retry_after)), GOOD, times=times) as url:
        messages = {failure(url), failure(url)}
    (message,) = messages
    assert ("rate-limited (HTTP 429)" in message, len(times)) == (True, 1)


def test_gateway_error_is_retried_twice():
    with scripted((502, b""), (504, b""), GOOD, *[(502, b"")] * 3, GOOD) as url:
        assert NodeRpc(url).status().node_info.network == "c-1"
        assert "HTTP 502" in failure(url)


SEI_ERROR = json.dumps({"code": -32603, "message": "Internal error", "data": "height 9 is not available"}).encode()


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        ((404, b""), "HTTP 404; check the URL"),
        ((308, b"", ("Location", "https://me:pw@rpc.example/key/status")), "HTTP 308; check the URL"),
        ((200, b"<html>"), "unexpected format; check that this is the RPC"),
        ((200, b"[" * 100_000), "unexpected format"),
        ((200, GOOD[1].replace(b'"7"', b'"-7"')), "unexpected format"),
        ((500, b"<html>"), "/status failed with HTTP 500"),
        ((500, b'{"error":%s}' % SEI_ERROR), 'failed with "height 9 is not available"'),
        ((200, SEI_ERROR), 'failed with "height 9 is not available"'),
        ((200, json.dumps({"error": "run `cmkms x`\n" + "y" * 9000}).encode()), "failed with \"run 'cmkms x' yyy"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_failure_names_its_cause_briefly(response, expected):
    with scripted(response) as url:
        message = failure(url)
    assert expected in message
    assert len(message) < 300


def test_result_without_an_envelope_is_read():
    with scripted((200, json.dumps(STATUS).encode())) as url:
        assert NodeRpc(url).status().sync_info.latest_block_height == 7


def test_credentials_in_the_url_appear_in_no_error_and_no_log(caplog):
    echo = json.dumps({"error": "bad key path-secret or query-secret for login-secret"}).encode()
    with raw([b"HTTP/1.1 200 OK\r\nno header\r\n\r\n", echo]) as url:
        secret_url = url.replace("//", "//me:login-secret@") + "/v1/path-secret?key=query-secret"
        messages = [failure(secret_url)]
    messages.append(failure(secret_url))
    assert ("bad key" in messages[0], "Connection refused" in messages[1]) == (True, True)
    assert "secret" not in f"{messages}{caplog.text}"


def test_untrusted_certificate_is_accepted_after_following_the_remedy(tmp_path, monkeypatch):
    authority, certificate = certify(tmp_path, "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with web(lambda *_: GOOD, tls=context) as url:
        assert re.search("its certificate is not trusted .* SSL_CERT_FILE", failure(url))
        monkeypatch.setenv("SSL_CERT_FILE", str(authority))
        assert NodeRpc(url).status().node_info.network == "c-1"


def test_tls_to_a_plaintext_port_is_explained():
    with raw([b"HTTP/1.1 400 Bad Request\r\n\r\n"]) as url:
        assert "does not speak TLS" in failure(url.replace("http", "https"))


def test_ipv6_address_is_reached():
    with socket.socket(socket.AF_INET6) as bound:
        try:
            bound.bind(("::1", 0))
        except OSError:
            pytest.skip("needs IPv6 on loopback")
        assert "Connection refused" in failure(f"http://[::1]:{bound.getsockname()[1]}")


REACTIONS_TO_PLAINTEXT = {
    "disconnect": b"",
    "TLS alert": bytes.fromhex("15030100020246"),
    "status 400": b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n",
}


@pytest.mark.parametrize("reaction", REACTIONS_TO_PLAINTEXT)
def test_plain_http_to_a_tls_port_names_the_address(reaction, tmp_path):
    operator = Operator(tmp_path / "home")
    operator.init("--standalone")
    with raw([REACTIONS_TO_PLAINTEXT[reaction]]) as url:
        assert url in failure(url)
        store = f'chain_id = "c"\nkey = "vault:secret/key"\n[vault]\naddr = "{url}"\ntoken = "dummy"'
        (operator.home / "config.toml").write_text(store)
        assert url in operator.at_home("key", "show").err


def test_closed_port_does_not_suggest_https():
    assert "https://" not in failure(f"http://127.0.0.1:{free_port()}")


@pytest.mark.parametrize(("accepted", "requests"), [("0x01ab", 2), ("01ab", 3)], ids=["CometBFT", "Sei"])
def test_query_keeps_the_hex_format_that_the_node_accepts(accepted, requests):
    paths = []

    def answer(_method, path, _data):
        paths.append(path)
        if path.endswith(f"&data={accepted}"):
            return 200, b'{"response":{"value":"b2s="}}'
        return 200, b'{"code":-32602,"message":"Invalid params","data":"encoding/hex: invalid byte"}'

    with web(answer) as url:
        node = NodeRpc(url)
        assert [node.query("/store/slashing/key", b"\x01\xab") for _ in range(2)] == [b"ok"] * 2
    assert len(paths) == requests
