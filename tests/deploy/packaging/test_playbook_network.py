"""The playbook's network test: what it plans to dial, and what its module concludes on real sockets."""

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

from tests.support.packaging.playbook import ROLE, SETTINGS, hosts, with_homes

PLAN = runpy.run_path(ROLE / "filter_plugins/network_plan.py")
MODULE = ROLE / "library/cmkms_network.py"
probe = runpy.run_path(MODULE)["probe"]
ID = "a" * 40


def cluster(*dialed):
    *replicas, node = with_homes(hosts(), f"validator_addr = {json.dumps(dialed)}")
    relay = {"relay": "1", "relay_home": "complete", "relay_id": ID, "relay_listen": ":9440"}
    return SETTINGS["with_settings"](replicas), [
        node | relay | {"relay_address": "10.0.0.20:9440", "relay_problems": []}
    ]


@pytest.mark.parametrize(
    ("dialed", "tested"),
    [
        (f"tcp://{ID}@alias:9440", ["alias:9440"]),
        ("tcp://10.0.0.20:9440", ["10.0.0.20:9440"]),
        (f"tcp://{'b' * 40}@10.0.0.20:9440", ["10.0.0.20:9440"]),
        ("tcp://10.0.0.20:26659", ["10.0.0.20:9440"]),
        ("unix:///run/privval.sock", ["10.0.0.20:9440"]),
    ],
)
def test_existing_replica_tests_the_relay_that_it_will_dial_and_never_a_node(dialed, tested):
    replicas, nodes = cluster(dialed, "tcp://10.0.0.21:26659")
    targets = PLAN["targets"](replicas[0], replicas, nodes, {"validator": {"tokens": {"relay": ""}}})
    assert [target["address"] for target in targets] == tested


@pytest.mark.parametrize("has_signed", [False, True])
def test_port_of_a_running_relay_is_borrowed_only_before_the_cutover(has_signed):
    assert PLAN["ports"]("validator", *cluster(), has_signed)["relay"]["stand_in"] is not has_signed


@pytest.mark.parametrize("changes", [{"relay_problems": ["The node uses this port."]}, {"relay": ""}])
def test_port_of_a_refused_or_stopped_relay_is_not_tested(changes):
    replicas, [node] = cluster()
    assert PLAN["ports"]("validator", replicas, [node | changes], has_signed=False) == {}


def run_module(**arguments):
    request = json.dumps({"ANSIBLE_MODULE_ARGS": {"node_rpc": "none", "_ansible_no_log": True, **arguments}})
    return json.loads(subprocess.check_output([sys.executable, MODULE], input=request, text=True, timeout=60))


def test_stand_in_identifies_itself_until_it_is_stopped():
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = {
            "address": f"127.0.0.1:{reserved.getsockname()[1]}",
            "setting": "it",
            "stand_in": True,
            "is_running": False,
        }

        def dial(token):
            return "".join(probe([port | {"name": "the relay", "token": token}], [], "", [])["problems"])

        opened = run_module(ports={"relay": port}, stand_in=port["address"])
        try:
            assert dial(opened["tokens"]["relay"]) == ""
            assert "another host or program accepted the connection" in dial("another token")
            assert "Address already in use" in run_module(ports={"relay": port})["problems"][0]
            assert run_module(ports={"relay": port | {"is_running": True}})["tokens"] == {"relay": ""}
        finally:
            run_module(stand_in=port["address"])
        assert "Connection refused. Open port" in dial(opened["tokens"]["relay"])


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


@pytest.mark.parametrize("reply", [{"result": status(catching_up=False)}, status()])
def test_sentry_that_is_in_sync_is_accepted(reply):
    with sentry(200, reply) as url:
        assert probe([], [url], "testnet-1", [101]) == {"problems": [], "sentry_problems": []}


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
        [problem] = probe([], [url], "testnet-1", [101])["sentry_problems"]
    assert cause in problem
    assert "secret" not in problem
