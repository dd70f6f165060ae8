"""The playbook's network test: what it listens on, and what it concludes from real sockets and responses."""

import base64
import json
import runpy
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.support.packaging.playbook import RELAYS, ROLE, SETTINGS, hosts

NETWORK = runpy.run_path(ROLE / "filter_plugins/network.py")
STAND_IN = (ROLE / "library/cmkms_stand_in.py",)
URI = ("-m", "ansible.modules.uri")
RUNNING = {"relay": "1", "relay_home": "complete"}


def dialed_ports(name, *, has_signed=False, **relay):
    *replicas, node = hosts()
    ports = NETWORK["ports"](
        name, SETTINGS["with_settings"](replicas), [RELAYS["with_relay"](node | relay)], has_signed
    )
    return [port["dialed"] for port in ports if port["dialed"]]


def test_new_services_get_a_stand_in():
    assert dialed_ports("kms1") == ["10.0.0.11:9430"]
    assert dialed_ports("validator", has_signed=True) == ["10.0.0.20:9440"]


def test_port_of_a_running_relay_is_borrowed_only_before_the_cutover():
    assert dialed_ports("validator", **RUNNING) == ["10.0.0.20:9440"]
    assert dialed_ports("validator", has_signed=True, **RUNNING) == []


def test_port_of_a_stopped_relay_is_not_tested():
    assert dialed_ports("validator", relay_home="complete") == []


def run_module(module, **arguments):
    request = json.dumps({"ANSIBLE_MODULE_ARGS": {"_ansible_no_log": True, **arguments}})
    done = subprocess.run(
        [sys.executable, *module], input=request, capture_output=True, text=True, timeout=60, check=False
    )
    return json.loads(done.stdout)


def test_stand_in_identifies_itself_until_it_is_stopped():
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        name = f"127.0.0.1:{reserved.getsockname()[1]}"
        port = {"service": "relay", "listen": name, "dialed": name, "setting": "it", "is_running": False}
        try:
            assert run_module(STAND_IN, name=name, ports=[port])["listening"] == [port]
            with socket.create_connection(reserved.getsockname(), timeout=10) as caller:
                assert caller.recv(100).decode() == name
            [problem] = run_module(STAND_IN, name=f"other {name}", ports=[port])["problems"]
            assert "Address already in use" in problem
            in_use = run_module(STAND_IN, name=f"other {name}", ports=[port | {"is_running": True}])
            assert (in_use["listening"], in_use["problems"]) == ([], [])
        finally:
            run_module(STAND_IN, name=name)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(reserved.getsockname(), timeout=10)


@contextmanager
def sentry(code, reply):
    """Serve one reply, and yield the URL with the credentials that it requires."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            login = base64.b64decode(self.headers["Authorization"].removeprefix("Basic "))
            self.send_response(code if (self.path, login) == ("/secret/status?key=secret", b"user:secret@") else 403)
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        yield f"tcp://user:secret%40@127.0.0.1:{server.server_port}/secret/?key=secret"


def status(network="testnet-1", **sync_info):
    return {"node_info": {"network": network}, "sync_info": {"latest_block_height": "100", **sync_info}}


def problems_of(url):
    """Query a sentry as tasks/sentries.yaml does, while one node is at height 101 and another is down."""
    request = NETWORK["status_request"](url)
    response = run_module(URI, url=request["url"], headers=request["headers"], return_content=True, use_proxy=False)
    nodes = [{"status": 200, "content": json.dumps(status(latest_block_height="101"))}, {"status": -1}]
    return NETWORK["sentry_problems"]([response | {"item": request}], nodes, "testnet-1")


@pytest.mark.parametrize("reply", [{"result": status(catching_up=False)}, status()])
def test_sentry_that_is_in_sync_is_accepted(reply):
    with sentry(200, reply) as url:
        assert problems_of(url) == []


@pytest.mark.parametrize(
    ("code", "reply", "cause"),
    [
        (200, status("other-1"), "it is on chain 'other-1'"),
        (200, status(catching_up=True), "it is still catching up"),
        (200, status(latest_block_height="80"), "it is at height 80, but the validator is at 101"),
        (200, "<html>", "this is not a node's RPC endpoint"),
        (401, status(), "HTTP 401"),
    ],
)
def test_unusable_sentry_is_refused_without_showing_its_credentials(code, reply, cause):
    with sentry(code, reply) as url:
        [problem] = problems_of(url)
    assert cause in problem
    assert "secret" not in problem
