"""`cmkms status`: querying a running replica, rendering its status, and the exit codes of `--check`."""

import json
import socket
import threading
from contextlib import closing, contextmanager, suppress
from itertools import chain, repeat

import pytest
from msgspec.structs import replace

from cmkms.cli.replica_client import read_status
from cmkms.core.errors import UnavailableError
from cmkms.diagnosis.summary import summary
from cmkms.diagnosis.views.tables import replica_rows
from cmkms.monitoring.chain_status import ConnectionStatus, DisabledStatus
from cmkms.monitoring.status import status_json
from cmkms.problems import Verbatim
from cmkms.problems.signing import RivalCluster
from tests.support.fake_replica import FakeReplica
from tests.support.screens import unwrapped
from tests.support.statuses import CHAIN, STATUS, found, judged, peer


def ask(operator, served, *words):
    return operator.run("status", "--http-addr", str(served.address), *words)


def test_http_addr_from_environment_is_used_without_a_home(operator, served, monkeypatch):
    monkeypatch.setenv("CMKMS_HTTP_ADDR", str(served.address))
    assert CHAIN.chain_id in operator.at_home("status").out


@contextmanager
def answering(*answers):
    """Reply to each connection with the next answer, and to any more with the last.

    Empty bytes keep a connection open without a reply, and None closes it.
    """
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        with suppress(OSError):  # The listener has been shut down.
            for answer in chain(answers, repeat(answers[-1])):
                connection, _ = listener.accept()
                with closing(connection):
                    connection.recv(65536)
                    if answer is not None:
                        connection.sendall(answer)
                    if answer == b"":
                        connection.recv(65536)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
    finally:
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(10)
        listener.close()


def http_response(body):
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


def with_guard(**changed):
    return judged(found(guard=replace(CHAIN.guard, **changed)))


ASKS_ANOTHER = ConnectionStatus("tcp://10.0.0.20:26659", "refused", "", detail="the node asks for chain 'x-1'")
OTHER_CHAIN = judged(found(connections=(ASKS_ANOTHER,), served=0))
UNABLE = found(obstacle=Verbatim("c (never seen)"))
SHOWN = {
    "a maintenance": (
        replace(STATUS, maintenance="2023-11-14T22:13:20.000Z"),
        "\nmaintenance until 2023-11-14 22:13 UTC",
    ),
    "a removed replica": (
        judged(found(roster=replace(CHAIN.roster, members=("b", "c")))),
        "- a was removed from testnet-1 and no longer signs for it\nWhat to do: Erase its key with",
    ),
    "a node of another chain": (
        OTHER_CHAIN,
        "so nothing is being signed\n- tcp://10.0.0.20:26659: the node asks for chain 'x-1'\n",
    ),
    "too few replicas": (
        judged(UNABLE, lease=None, leader_id="", leader_addr=""),
        "CANNOT SIGN\n- c (never seen)\n",
    ),
    "a disabled guard": (
        with_guard(state="fused", fuse=DisabledStatus("fdatasync failed", "2023-11-14T22:13:20.000Z")),
        "serves 1 node  disabled at 20",
    ),
    "a guard that must be lowered": (
        with_guard(reason="run `cmkms cluster reset-watermark testnet-1 --to 0`"),
        "needs attention: run `cmkms cluster reset-watermark testnet-1 --to 0`",
    ),
}


class TestOutput:
    def test_table_is_the_same_on_every_replica(self):
        """For an unreachable peer, the table shows what another replica reports and marks it as second-hand."""
        a, b, c = (replace(replica, page="") for replica in STATUS.replicas)
        at_b = replace(STATUS, id="b", is_leader=True, peers=(a, c), chains=(replace(CHAIN, connections=()),))
        reported = replace(c, connected=False, reported_by="b", detail="no answer")
        for body in (at_b, judged(peers=(b, reported))):
            assert [(row.id, row.is_leader, row.guard, row.node) for row in replica_rows(body)] == [
                ("a", False, "ready at 20", "serves 1 node"),
                ("b", True, "ready at 20", "standby"),
                ("c", False, "ready at 20", "standby"),
            ]
        assert replica_rows(body)[2].notes == ("reported by b",)
        assert summary(body).reasons == ("a is not connected to c, although b is: no answer",)

    def test_relay_is_shown_with_its_preferred_replica(self, operator, served):
        relayed = replace(CHAIN.connections[0], relay="b")
        peers = tuple(replace(peer, nodes=1) for peer in STATUS.peers)
        served.status = replace(STATUS, chains=(replace(CHAIN, connections=(relayed,)),), peers=peers)
        assert [row.node for row in replica_rows(served.status)] == [
            "standby",
            "serves 1 node through a relay",
            "standby",
        ]
        assert "serves 1 node through a relay" in ask(operator, served).out

    @pytest.mark.parametrize(("status", "lines"), SHOWN.values(), ids=SHOWN)
    def test_problem_is_shown_with_its_remedy(self, operator, served, status, lines):
        served.status = status
        ran = ask(operator, served)
        assert (ran.code, lines in unwrapped(ran.out)) == (0, True)

    def test_control_characters_from_a_peer_are_escaped(self, operator, served):
        served.status = replace(STATUS, peers=(peer("b", detail="\x1b[2J[bold]x[/bold]", release="\x1b]0;t\x07"),))
        out = ask(operator, served).out
        assert "\x1b" not in out
        assert "\\x1b[2J[bold]x[/bold]" in out


def test_status_without_a_verdict_is_rejected_as_another_releases():
    body = json.loads(status_json(STATUS))
    del body["chains"][0]["verdict"]
    with pytest.raises(UnavailableError, match="not from this release of cmkms"):
        read_status(json.dumps(body), "here")


class TestCheck:
    def test_check_exits_0_with_one_line_if_it_can_sign(self, operator, served):
        ran = ask(operator, served, "--check")
        assert (ran.code, ran.out, ran.err) == (0, "can sign: testnet-1; b is the leader (term 7)\n", "")

    def test_another_signer_is_listed_first_and_check_exits_3(self, operator, served):
        """A second signer with the same key can cause a double-sign, however healthy this cluster is."""
        danger = RivalCluster(("d",))
        served.status = judged(found(chain_id="good-1"), found(danger=danger))
        assert ask(operator, served).out.splitlines()[:2] == [
            "DANGER on 1 of 2 chains, this validator may double-sign",
            f"- testnet-1: {danger.diagnosis}",
        ]
        ran = ask(operator, served, "--check")
        assert (ran.code, ran.out, ran.err) == (3, "", f"DANGER: testnet-1: {danger}\n")

    def test_check_exits_1_with_reasons_if_it_cannot_sign(self, operator, served):
        served.status = judged(found(chain_id="good-1"), UNABLE)
        ran = ask(operator, served, "--check")
        assert (ran.code, ran.out, ran.err) == (1, "", "cannot sign: testnet-1: c (never seen)\n")
        served.status = OTHER_CHAIN
        assert "warning: testnet-1: no node is connected" in ask(operator, served, "--check").failed


class TestReplicaSelection:
    def test_queries_the_replica_running_in_the_home(self, operator):
        operator.init("--id", "a")
        with FakeReplica(home=operator.home):
            assert operator.at_home("status", "--check").code == 0
            assert operator.at_home("cluster", "wait", "--timeout", "0").code == 0
        assert "no replica is running in this home directory" in operator.at_home("status").failed


class TestUnexpectedServer:
    @pytest.mark.parametrize(
        ("answer", "why"),
        [
            (http_response(b"{}"), "not from this release of cmkms: Object missing"),
            (http_response(b"<html>"), "not a replica's status"),
            (http_response(b'{"can_answer": true}'), "this is a relay"),
            (http_response(b"{}")[:-1], "closed the connection without a complete response"),
            (b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n", "HTTP 403 Forbidden"),
            (b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n", "HTTP 302"),
            (b"\x15\x03\x01\x00\x02\x02\x46", "check that a replica is listening there"),
            (None, "closed the connection without a complete response"),
        ],
        ids=["other form", "page", "relay", "cut short", "forbidden", "redirect", "tls", "hangs up"],
    )
    def test_response_from_another_program_is_reported(self, operator, answer, why):
        with answering(answer) as address:
            ran = operator.run("status", "--http-addr", address)
        assert (ran.code, why in ran.err, ran.err.count("\n")) == (1, True, 1)

    def test_slow_replica_is_not_reported_as_absent(self, operator, monkeypatch):
        monkeypatch.setattr("cmkms.replica.control.client.TIMEOUT_SECONDS", 0.2)
        with answering(b"") as address:
            assert "did not respond in time" in operator.run("status", "--http-addr", address).failed

    def test_request_is_repeated_if_a_busy_replica_closes_the_connection(self, operator):
        with answering(None, http_response(status_json(STATUS).encode())) as address:
            assert operator.run("status", "--check", "--http-addr", address).code == 0
