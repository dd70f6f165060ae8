"""`cmkms cluster wait`: the readiness conditions that gate a rolling restart."""

import threading
import time
from base64 import b64encode

import pytest
from msgspec.structs import replace

from cmkms.keys.state_file import SignState, render_state
from cmkms.problems import Verbatim
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.support.operator import replace_in
from tests.support.reports import peer_guard
from tests.support.statuses import CHAIN, STATUS, found, judged, peer
from tests.support.votes import KEY, precommit

UNABLE = judged(found(obstacle=Verbatim("c (never seen)")))


def wait(operator, served, *words):
    return operator.run("cluster", "wait", "--http-addr", str(served.address), *words)


def test_waits_until_the_cluster_can_sign(operator, served):
    served.status = UNABLE
    timer = threading.Timer(0.5, lambda: setattr(served, "status", STATUS))
    timer.start()
    started = time.monotonic()
    assert wait(operator, served, "--timeout", "20").code == 0
    assert time.monotonic() - started >= 0.45
    timer.join()


def test_timeout_error_includes_the_reason(operator, served):
    served.status = UNABLE
    ran = wait(operator, served, "--timeout", "0.5")
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.splitlines() == ["cmkms: timed out after 0.5 s: testnet-1: c (never seen)"]


def test_prints_what_it_is_waiting_for(operator, served):
    served.status = UNABLE
    why = "testnet-1: c (never seen)"
    ran = wait(operator, served, "--timeout", "1.5")
    assert ran.err.splitlines() == [why, f"cmkms: timed out after 1.5 s: {why}"]


@pytest.mark.parametrize(("risks", "code"), [(("a risk",), 1), ((), 0)], ids=["risk", "no risk"])
def test_all_waits_until_every_chain_can_spare_a_replica(operator, served, risks, code):
    second = replace(CHAIN, chain_id="testnet-2", restart_risks=risks)
    [guard] = peer("b").guards
    peers = tuple(peer(name, guards=(guard, replace(guard, chain_id="testnet-2"))) for name in "bc")
    served.status = replace(STATUS, chains=(CHAIN, second), peers=peers)
    assert wait(operator, served, "--all", "--timeout", "0").code == code
    assert wait(operator, served, "testnet-1", "--all").code == 0
    assert wait(operator, served).code == 0


MISSING = [
    (peer("c", connected=False, detail="connection refused"), "c: not connected: connection refused"),
    (peer("c", connected=False), "c: not connected"),
    (peer("c", guards=()), "c: guard for testnet-1: unknown"),
    (
        peer("c", guards=(peer_guard("testnet-1", "unborn"),)),
        "c: guard for testnet-1: not activated",
    ),
]


@pytest.mark.parametrize(("third", "why"), MISSING)
def test_all_waits_until_every_replica_is_connected_and_ready(operator, served, third, why):
    served.status = replace(STATUS, peers=(peer("b"), third))
    assert wait(operator, served).code == 0
    ran = wait(operator, served, "--all", "--timeout", "0.2")
    assert (ran.code, ran.err.splitlines()) == (1, [f"cmkms: timed out after 0.2 s: {why}"])


def test_waits_for_state_file_that_no_guard_has_applied(operator, served):
    """The guards could sign heights that this file's signer already has, so it is not safe to start a node."""
    operator.init("--standalone")
    left = operator.home / "priv" / "priv_validator_state.json"
    left.write_text('{"height": "10')
    ran = operator.at_home("cluster", "wait", "--http-addr", str(served.address), "--timeout", "0.3")
    assert (ran.code, f"{left}: " in ran.err, "Do not start a node yet" in ran.err) == (1, True, True)
    left.unlink()
    assert operator.at_home("cluster", "wait", "--http-addr", str(served.address)).code == 0


def test_accepts_state_file_of_chain_whose_id_ends_in_a_key_number(operator, served):
    operator.init("--standalone")
    replace_in(operator.home / "config.toml", CHAIN.chain_id, "net#2")
    hrs, sign_bytes = hrs_and_sign_bytes(replace(precommit(1), chain_id="net#2"))
    (operator.home / "priv" / "priv_validator_state.json").write_bytes(
        render_state(SignState(hrs, sign_bytes, KEY.sign(sign_bytes)))
    )
    pub_key = replace(CHAIN.pub_key, value=b64encode(KEY.pub_key).decode())
    served.status = replace(STATUS, chains=(replace(CHAIN, chain_id="net", pub_key=pub_key),))
    assert operator.at_home("cluster", "wait", "--http-addr", str(served.address), "--timeout", "1").code == 0


INACTIVE_GUARD = peer_guard("new-1", "unborn")
[INACTIVE] = judged(
    found(chain_id="new-1", guard=replace(CHAIN.guard, state="unborn"), obstacle=Verbatim("not activated"))
).chains


def with_inactive_chain(*chains, **third):
    guards = (*(peer("b").guards if chains else ()), INACTIVE_GUARD)
    peers = (peer("b", guards=guards), peer("c", **{"guards": guards} | third))
    return replace(STATUS, chains=(*chains, INACTIVE), peers=peers)


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (with_inactive_chain(), 0),
        (with_inactive_chain(CHAIN), 0),
        (with_inactive_chain(*UNABLE.chains), 1),
        (with_inactive_chain(connected=False), 1),
        (with_inactive_chain(guards=(replace(INACTIVE_GUARD, state="armed"),)), 1),
    ],
    ids=["only chain", "second chain", "other chain cannot sign", "a peer is offline", "a peer is active"],
)
def test_skip_inactive_ignores_only_chains_that_are_inactive_on_every_replica(operator, served, status, code):
    served.status = status
    assert wait(operator, served, "--all", "--skip-inactive", "--timeout", "0.1").code == code
    assert wait(operator, served, "--all", "--timeout", "0.1").code == 1
