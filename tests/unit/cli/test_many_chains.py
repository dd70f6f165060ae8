"""Status reporting for a cluster with many chains: problems come first, and one chain can be selected by name."""

import io
from contextlib import redirect_stdout

import pytest
from msgspec.structs import replace

from cmkms.cli.status_screen import print_status
from cmkms.diagnosis.summary import summary
from cmkms.diagnosis.views.tables import replica_rows
from cmkms.problems import Verbatim
from cmkms.problems.signing import KeyFails, NoValidator
from tests.support.statuses import STATUS, found, judged, peer
from tests.unit.cli.displays import page, terminal

TROUBLE = {
    "juno-1": {"served": 0},
    "a-chain-with-a-name-of-some-length-1": {"notice": NoValidator()},
    "osmosis-1": {"obstacle": KeyFails(Verbatim("the HSM is gone"))},
}


def chains(trouble):
    changes = {f"good-{number}": {} for number in range(30 - len(trouble))} | trouble
    guards = tuple(replace(STATUS.peers[0].guards[0], chain_id=name) for name in changes)
    findings = (found(chain_id=name, **{"served": 1} | changed) for name, changed in changes.items())
    return judged(*findings, peers=(peer("b", guards=guards), peer("c", guards=guards)))


@pytest.fixture
def served(served):
    served.status = chains(TROUBLE)
    return served


def test_problems_come_first_and_each_chain_has_a_line(monkeypatch):
    lines = terminal(monkeypatch, chains(TROUBLE), 100)
    assert max(map(len, lines)) <= 80
    assert lines[0] == "CAN SIGN for 28 of 30 chains, and 1 more replica can fail"
    assert lines[1:3] == [
        "- osmosis-1: the HSM is gone",
        "- juno-1: no node is connected: unix:///run/n.sock: no such socket",
    ]
    assert [line.partition(",")[0] for line in lines if "What to do" in line] == [
        "What to do for osmosis-1: Restore access to the key"
    ]
    [begin] = [number for number, line in enumerate(lines) if line.startswith("chain ")]
    named = [line.split()[0] for line in lines[begin + 1 : begin + 31]]
    assert named[:4] == ["osmosis-1", "juno-1", "a-chain-with-a-nam\u2026gth-1", "good-0"]


def test_short_terminal_shows_fewer_chains(monkeypatch):
    whole, low = (terminal(monkeypatch, chains(TROUBLE), height) for height in (100, 40))
    assert (len(low), low[:20]) == (39, whole[:20])
    assert low[-1] == "Some lines do not fit; `cmkms chain list` shows more."
    assert any(line.startswith("osmosis-1") for line in terminal(monkeypatch, chains(TROUBLE), 5))


def test_problem_shared_by_all_chains_is_shown_once():
    shown = io.StringIO()
    with redirect_stdout(shown):
        print_status(chains({f"bad-{number}": {"obstacle": Verbatim("too few")} for number in range(30)}))
    lines = shown.getvalue().splitlines()
    assert lines[:2] == ["CANNOT SIGN for 30 of 30 chains", "- too few"]
    assert sum("too few" in line for line in lines) == 1


def test_similar_problems_are_merged():
    below = "signing starts at height {}, as you set with `--above`; the node is at {}"
    few = {f"new-{number}": {"obstacle": Verbatim(below.format(121, 90 + number))} for number in range(3)}
    assert len(summary(chains(few)).reasons) == 3
    many = {f"new-{number}": {"obstacle": Verbatim(below.format(number, 7))} for number in range(9)}
    assert summary(chains(many)).reasons == (
        f"new-0: {below.format(0, 7)}. Similar problems on new-1, new-2, new-3 and 5 more",
    )


def test_guard_states_are_counted_per_replica():
    status = chains(TROUBLE)
    first, _, *others = status.peers[0].guards
    guards = (replace(first, state="refused", reason="its disk is full"), *others)
    rows = replica_rows(replace(status, peers=(peer("b", guards=guards), status.peers[1])))
    assert [row.guard for row in rows] == ["ready", "28 ready, 1 unusable, 1 missing", "ready"]


def test_chain_without_fault_tolerance_is_named():
    shown = summary(chains({"juno-1": {"spare": 0}}))
    assert shown.count == "for 30 of 30 chains"
    assert shown.extent == "but signing will stop if one more replica fails for juno-1"


def test_doctor_lists_config_errors_first(ready):
    for number in range(9):
        ready.append(f'[[chain]]\nid = "new-{number}"\nvalidator_addr = "unix:///none/{number}"\n')
    ready.append('on_outage = "hodl"\n')
    ran = ready.at_home("doctor", "--allow-unsafe-disk")
    lines = ran.out.splitlines()
    assert (ran.code, lines[0].startswith("error   new-8: "), '"hodl"' in lines[0]) == (1, True, True)


def test_commands_and_probes_accept_a_chain(operator, served):
    def ask(*words):
        return operator.run("status", "--http-addr", str(served.address), *words)

    assert "last signed  20/0 precommit" in ask("juno-1").out
    assert [ask("--check", name).code for name in ("good-1", "juno-1", "osmosis-1")] == [0, 1, 1]
    assert "unknown chain 'nope'; configured chains: good-0" in ask("nope").refused

    def wait(*words):
        return operator.run("cluster", "wait", "--timeout", "0", "--http-addr", str(served.address), *words)

    assert [wait(name).code for name in ("good-1", "juno-1", "osmosis-1")] == [0, 0, 1]
    assert "juno-1: no node is connected" in wait("--all", "juno-1").err
    assert [page(served, f"/readyz?chain={name}")[0] for name in ("good-1", "osmosis-1", "nope")] == [200, 503, 404]
    assert "unknown chain" in page(served, "/readyz?chain=nope")[1]


def test_status_page_lists_all_chains_and_details_one(served):
    shown = page(served, "/")[1]
    assert "Can sign for 28 of 30 chains" in shown
    assert shown.index('<a href="?chain=osmosis-1">') < shown.index('<a href="?chain=good-0">')
    assert '<section id="validator">' in page(served, "/?chain=juno-1")[1]
    assert page(served, "/?chain=nope")[0] == 404
