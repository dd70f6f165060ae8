"""Check that the troubleshooting guide covers every problem, alert and warning, and has no stale entries."""

import re
import tomllib

import pytest

from cmkms.cluster.peers.journal import LinkState
from cmkms.nodes.connection_errors import ConnectionProblemKind
from cmkms.problems.manual import entries, plain, problem_types, remedy_for, search
from tests.repo.docs.pages import ALERTS
from tests.support.markdown import anchors, links, repository
from tests.support.states import ALL_STATES, Cluster

ROWS = tuple(entries())
NAMES = {name for row in ROWS for name in row.names}
QUOTES = {quote for row in ROWS for quote in row.quotes}


def test_every_verdict_code_and_alert_has_an_entry():
    codes = {state(Cluster()).status().chains[0].verdict.code for state in ALL_STATES.values()} - {""}
    assert codes | {rule["alert"] for rule in ALERTS if "alert" in rule} <= NAMES


def test_each_problem_has_an_entry_and_codes_are_unique():
    assert {kind.code for kind in problem_types()} - NAMES == set()
    assert len(NAMES) == sum(len(row.names) for row in ROWS)


def test_alerts_and_entries_link_to_sections_that_exist():
    headings = re.findall(r"^## (.*)", (repository() / "docs/INCIDENTS.md").read_text(), re.MULTILINE)
    runbooks = [rule["annotations"].get("runbook", "") for rule in ALERTS if "alert" in rule]
    linked = {link.partition("#")[2] for link in runbooks if "INCIDENTS" in link}
    linked |= {row.incident for row in ROWS if row.incident}
    assert len(linked) == 11
    assert linked <= {heading.lower().replace(":", "").replace(" ", "-") for heading in headings}


def test_links_in_the_catalog_resolve():
    """Most of them appear on no page, only in the output of `cmkms explain`."""
    targets = {link for row in ROWS for link in links(f"{row.explanation} {row.remedy}")}
    assert targets
    for page, _, anchor in (target.partition("#") for target in targets):
        assert anchor in {"", *anchors((repository() / "docs" / page).read_text())}, page


@pytest.mark.parametrize(
    ("markdown", "text"),
    [
        ("**Stop.** [Restart it](OPERATING.md#the-relay).", "Stop. Restart it (docs/OPERATING.md#the-relay)."),
        ("See [INCIDENTS](INCIDENTS.md#jailed).", "See docs/INCIDENTS.md#jailed."),
        ("Add credentials to `[vault]`.", "Add credentials to `[vault]`."),
    ],
)
def test_plain_text_spells_out_links(markdown, text):
    assert plain(markdown) == text


def test_status_remedy_has_only_the_text_of_a_link():
    assert remedy_for("relay-restart-needed") == "Restart the relay."


def test_every_connection_error_has_an_entry():
    troubles = {kind.value for kind in ConnectionProblemKind}
    troubles |= {f"peer {state}" for state in LinkState if state not in {LinkState.CONNECTED, LinkState.LEFT}}
    assert troubles <= QUOTES


@pytest.mark.parametrize(
    ("typed", "row"),
    [
        ("too-few", "CANNOT SIGN"),
        ("CmkmsSlow", "CmkmsSlow"),
        ("testnet-1: 2 of 3 replicas are needed to sign; b: not connected", "CANNOT SIGN"),
        ("guard rolled back", "GUARD ROLLED BACK"),
        ("jailed", "this validator is jailed"),
        ("error: can't get pubkey: send: endpoint connection timed out", "endpoint connection timed out"),
        ("status=226/NAMESPACE", "226/NAMESPACE"),
    ],
)
def test_search_finds_entry_by_code_message_or_keyword(typed, row):
    assert row in search(typed)[0].quotes


def test_each_remedy_is_written_once():
    """These entries are the exception, because their problems' advice is for a special case or is computed."""
    with (repository() / "cmkms/problems/manual.toml").open("rb") as file:
        written = [entry for section in tomllib.load(file)["section"] for entry in section.get("entry", ())]
    advised = {kind.code for kind in problem_types()} - {kind.code for kind in problem_types() if not kind.advice}
    assert advised & {entry["code"] for entry in written if "remedy" in entry} == {
        "no-node",
        "missed-no-node",
        "guard-rolled-back",
        "other-consensus-key",
    }
    assert [row.code for row in ROWS if row.code in advised and not row.remedy] == []
