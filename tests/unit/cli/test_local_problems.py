"""Problems on a replica's own host, such as unusable addresses, which its peers cannot see."""

import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

from cmkms.config.home import Home
from cmkms.diagnosis.summary import summary
from cmkms.problems import Verbatim
from cmkms.problems.host import Unreachable
from cmkms.problems.signing import NodeTaken, TooFew
from tests.support.ports import free_port
from tests.support.screens import unwrapped
from tests.support.statuses import found, judged
from tests.support.timeouts import wait_until

pytestmark = pytest.mark.heavy

AT = "127.0.0.1"
NOT_HERE = "192.0.2.1"


@contextmanager
def started(operator, raft_addr, http_addr):
    """Run the first of three replicas in the home of `operator`."""
    peers = (f"--peer={name}={AT}:{free_port()}" for name in "bc")
    words = ("start", "--home", str(operator.home), "--id=a", f"--peer=a={raft_addr}", *peers, "--allow-unsafe-disk")
    process = subprocess.Popen([sys.executable, "-m", "cmkms", *words, "--http-addr", http_addr])
    try:
        yield process
    finally:
        process.terminate()
        process.wait(30)


def first_lines(operator, *words):
    """Wait until `cmkms status` succeeds, and return its output without the headline."""
    ran = []
    wait_until(lambda: ran.append(operator.at_home("status", *words)) or ran[-1].code == 0, what=ran)
    _headline, *lines = unwrapped(ran[-1].out).splitlines()
    return [line for line in lines if "nor a relay shows" not in line]  # These homes have no `rpc`.


@pytest.mark.parametrize("wrong", ["taken", "not here"])
def test_unusable_listen_address_is_reported_with_its_effect(ready, wrong):
    lines = []

    def has_settled():
        lines[:] = first_lines(ready)
        text = "".join(lines)
        # A busy host can pause the replica while it starts, which is the main problem for a few seconds.
        return "the status page and metrics are unavailable" in text and "did not run for" not in text

    with closing(socket.create_server((AT, 0))) as one, closing(socket.create_server((AT, 0))) as other:
        ports = [f"{AT}:{taken.getsockname()[1]}" for taken in (one, other)]
        raft_addr, http_addr = ports if wrong == "taken" else (f"{NOT_HERE}:9430", f"{NOT_HERE}:8080")
        with started(ready, raft_addr, http_addr):
            wait_until(has_settled, what="its HTTP address is tried")
    first, _, second, *_ = lines
    assert first.startswith(f"- the other replicas cannot connect to a: raft_addr: cannot listen on {raft_addr}: ")
    assert second.startswith(
        f"Also: the status page and metrics are unavailable: http_addr: cannot listen on {http_addr}: "
    )


def test_unavailable_control_socket_is_reported_and_retried(ready, monkeypatch):
    in_the_way = Home(ready.home).control_socket
    http_addr = f"{AT}:{free_port()}"
    in_the_way.mkdir(parents=True)
    in_the_way.parent.chmod(0o700)
    with started(ready, f"{AT}:{free_port()}", http_addr):
        assert first_lines(ready, "--http-addr", http_addr)[2].startswith(
            "Also: the control socket is unavailable, so CLI commands will not work: "
        )
        in_the_way.rmdir()
        assert not any("control socket is unavailable" in line for line in first_lines(ready))


def test_only_danger_outranks_an_unreachable_peer_port():
    trouble = Unreachable("a", Verbatim("raft_addr"))
    danger = NodeTaken("tcp://node")
    for chain, first in (
        (found(), trouble),
        (found(obstacle=TooFew(2, 3, ())), trouble),
        (found(danger=danger), danger),
    ):
        shown = summary(judged(chain, on_host=[trouble]))
        assert (shown.reasons[0], shown.code, shown.tone == "good") == (first.diagnosis, first.code, False)
