"""In every state, `cmkms status` fits a standard terminal and gives one instruction. A snapshot records them all."""

import ast
import re
import shlex
import trace
from pathlib import Path

import pytest
from msgspec.structs import replace

from cmkms.diagnosis import outages, ranking
from cmkms.diagnosis import verdict as verdicts
from cmkms.diagnosis.summary import summary
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.verdict import Outcome
from cmkms.problems import Verbatim, host
from cmkms.problems.manual import problem_types
from tests.support.command_lines import named_in
from tests.support.command_tree import complaint
from tests.support.gallery import PATH, gallery, screen
from tests.support.problems import sample
from tests.support.screens import unwrapped
from tests.support.states import ALL_STATES, HOME, SPARE, Cluster, ago, rotating

pytestmark = pytest.mark.heavy

every_state = pytest.mark.parametrize("state", ALL_STATES.values(), ids=ALL_STATES)


def crowded(size):
    """Return a cluster in which everything that can add a line does."""
    cluster = rotating(Cluster(size)).replica(maintenance=ago(-60), handover="because kms-2 was slow").lose_sentries(1)
    cluster.peer(*cluster.peers, release="0.3.0").node("away", SPARE).warn(host.OnlyOwnNodes())
    return cluster.local(host.ConfigUnreadable(Verbatim("a long error " * 100))).local(host.DiskFull(HOME, "space"))


def assert_fits(status):
    printed = screen(status, "sudo -u cmkms ", " --home /srv/cmkms")
    verdict = summary(status)
    lines = printed.splitlines()
    assert (len(lines) <= 24, max(map(len, lines)) <= 100) == (True, True), printed
    assert lines[0] == verdict.headline(verdict.outcome.words.upper())
    assert printed.count("What to do") == bool(verdict.advice), printed
    advice_without_node_ids = re.sub(r"\w{40}@", "", verdict.advice)
    assert advice_without_node_ids in unwrapped(screen(status))
    assert [line for line in lines if line.count("`") % 2] == [], "a command must stay on one line"


def test_gallery_is_up_to_date():
    assert PATH.read_text() == gallery(), "run `make snapshot`"


def test_gallery_has_every_outcome_and_every_cause_of_a_miss():
    statuses = [state(Cluster()).status() for state in ALL_STATES.values()]
    assert {summary(status).outcome for status in statuses} == {*Outcome}
    assert {chain.missing.cause for status in statuses for chain in status.chains if chain.missing} == {*MissCause}


def test_gallery_has_a_state_for_every_case_of_the_ranking():
    tracer = trace.Trace(trace=False)
    for state in ALL_STATES.values():
        tracer.runfunc(state(Cluster()).status)
    reached = tracer.results().counts
    cases = [
        (module.__file__, node.lineno)
        for module in (outages, ranking, verdicts)
        for node in ast.walk(ast.parse(Path(module.__file__).read_text()))
        if isinstance(node, ast.Return | ast.Yield)
    ]
    assert [case for case in cases if case not in reached] == []


def test_gallery_shows_the_healthy_screen_only_once():
    _headline, *lines = filter(None, screen(Cluster().status()).splitlines())
    shown = gallery().splitlines()
    assert [line for line in lines if shown.count(line) != 1] == []


@pytest.mark.parametrize(
    ("reason", "table"),
    [
        (r"kms-0.* took 3\.0 s", r"latency +disk 3\.0 s"),
        ("may have lost votes|guard verification|is being skipped", "unverified at"),
        ("signed in time", r"last signed .*, 1\.2 s ago"),
        ("nothing arrived from", "not served"),
        ("slow to respond", r"kms-2 .* 900 ms"),
        (r"node link 1\.9 s", r"round trip 1\.9 s"),
    ],
)
def test_tables_agree_with_the_reasons_above_them(reason, table):
    statuses = {title: state(Cluster()).status() for title, state in ALL_STATES.items()}
    screens = {title: screen(status) for title, status in statuses.items() if re.search(reason, summary(status).why)}
    assert screens
    assert [title for title, text in screens.items() if not re.search(table, text)] == []


def test_shares_are_shown_however_crowded_the_screen_and_with_a_second_chain():
    assert "key in shares (3 of 5)" in screen(crowded(5).view(shared=True).status())
    whole = Cluster().status()
    [shared] = Cluster().view(shared=True).chain(chain_id="other-1").status().chains
    lines = screen(replace(whole, chains=(*whole.chains, shared))).splitlines()
    assert [line.split()[0] for line in lines if "shares" in line] == ["other-1"]


def test_durations_are_not_wrapped():
    assert re.findall(r"\d\n +(?:ms|s|min)\b", gallery()) == []


@every_state
def test_status_fits_24_lines_of_100_columns(state):
    for cluster in (Cluster(), Cluster(5), crowded(3), crowded(5), crowded(9)):
        assert_fits(state(cluster).status())


def test_status_fits_with_any_problem_in_the_catalog():
    for problem in map(sample, problem_types()):
        assert_fits(crowded(5).hold(problem, problem).status())
        assert_fits(Cluster(5).part("kms-1", "kms-2", guard=problem).status())


def test_status_fits_with_a_long_word():
    assert_fits(Cluster().local(Verbatim("x" * 300)).status())


@every_state
def test_three_replicas_with_one_problem_lose_only_details(state):
    assert "do not fit" not in screen(state(Cluster()).status())


def test_status_says_when_it_leaves_out_more_than_details():
    assert screen(crowded(5).status()).endswith("Some lines do not fit; `cmkms doctor` shows more.\n")


@every_state
def test_only_the_advice_has_commands_and_they_exist(state):
    verdict = summary(state(Cluster()).status())
    assert bool(verdict.advice) >= bool(verdict.reasons or verdict.tone == "bad")
    assert re.findall(r"`(?:sudo|cmkms) ", " ".join(verdict.reasons + verdict.others)) == []
    assert re.findall(r"the message|` there\b|\bCHAIN\b|\bHEIGHT\b", verdict.advice) == []
    assert [why for command in named_in(verdict.advice) if (why := complaint(shlex.split(command)))] == []


def test_no_consequence_appears_beside_its_cause():
    with_others = {title for title, state in ALL_STATES.items() if summary(state(Cluster()).status()).others}
    assert with_others == {
        "Several unrelated problems",
        "Jailed, and the outage continues",
        "Not a validator, and no quorum",
        "A reboot on an idle chain",
        "A canceled confirmation",
        "A stopped node, and a state file to apply",
    }


def test_relay_ids_are_left_out():
    assert "@" not in gallery()
