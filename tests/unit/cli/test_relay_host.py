"""`cmkms status` and `cmkms doctor` on a host that has a relay."""

import json

import pytest

from cmkms.monitoring.logs import Log
from cmkms.nodes.relay.monitor import RelayMonitor
from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.web_server import web

NODE = "tcp://127.0.0.1:26659"
PUB_KEY = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
REPLICAS = {b"\xaa" * 32: "kms-0", b"\xbb" * 32: "kms-1"}


@pytest.fixture
def connected():
    """The names of the replicas that are connected to the relay."""
    return ["kms-0"]


@pytest.fixture
def relay(tmp_path, monkeypatch, connected):
    """The operator of a relay in its default home. The relay's own monitor supplies the status."""
    monkeypatch.setenv("HOME", str(tmp_path))
    operator = Operator(tmp_path / ".cmkms-relay")
    monitor = RelayMonitor(Log(), NODE, REPLICAS, lambda: connected)
    monitor.node_state = "connected"
    with web(lambda *_: (200, monitor.status().encode())) as url:
        operator.at_home(
            *("relay", "--save", "--node", NODE, "--listen", "127.0.0.1:9440", "--pub-key", PUB_KEY),
            *("--http-addr", url.removeprefix("http://"), "--node-rpc", f"http://127.0.0.1:{free_port()}"),
            *(f"--replica={name}#{key.hex()}" for key, name in REPLICAS.items()),
        )
        yield operator


def test_status_shows_the_node_and_each_replica(relay):
    said = relay.run("status").out
    assert said.startswith("RELAY READY: the node is connected; replicas connected: 1 of 2\n")
    assert "replica kms-1  not connected" in said
    assert relay.at_home("status").out == said


def test_json_status_is_the_relays_own(relay):
    assert json.loads(relay.run("status", "--json").out)["node"]["address"] == NODE


def test_check_and_doctor_fail_only_without_any_replica(relay, connected):
    assert (relay.run("status", "--check").code, relay.run("doctor").code) == (0, 0)
    connected.clear()
    assert "replicas connected: 0 of 2" in relay.run("status", "--check").failed
    assert relay.run("doctor").code == 1


def test_doctor_warns_about_the_nodes_rpc_and_a_missing_replica(relay):
    findings = json.loads(relay.run("doctor", "--json").out)
    assert [finding["about"] for finding in findings if finding["kind"] != "good"] == ["node_rpc", "replica kms-1"]


def test_stopped_relay_is_reported(relay):
    relay.at_home("relay", "--save", "--http-addr", f"127.0.0.1:{free_port()}")
    assert "check that a relay is listening there" in relay.run("status").failed
    assert "error   relay: cannot get the status" in relay.run("doctor").out


def test_replica_on_the_same_host_takes_precedence(relay, tmp_path):
    replica = Operator(tmp_path / ".cmkms")
    replica.home.mkdir(mode=0o700)
    assert relay.run("status").out.startswith("RELAY READY")
    replica.init("--standalone")
    assert "no replica is running" in relay.run("status").failed


def test_missing_home_that_was_named_is_still_an_error(relay, tmp_path):
    assert "there is no home directory" in relay.run("status", "--home", str(tmp_path / "typo")).refused
