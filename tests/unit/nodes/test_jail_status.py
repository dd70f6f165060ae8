"""Jail status on chains without a standard staking store, when queries fail, and when the host's clock is ahead."""

import time
from urllib.parse import unquote

import pytest
from msgspec.structs import replace

from cmkms.diagnosis.status.obstacles import exclusion
from cmkms.keys.types import address_of
from cmkms.monitoring.history import History
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.agreement import combine
from cmkms.nodes.rpc.key_usage import Needed, Unknown, Unused, read_key_usage
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.validator import ValidatorReader
from cmkms.problems import text_of
from tests.support.fake_rpc import ABSENT, NodeState, commit_entry, serve
from tests.support.node_rpc import signing_info, slashing_store
from tests.support.reports import scrape
from tests.support.statuses import CHAIN, STATUS

PAST = 1_700_000_000
FUTURE = 4_000_000_000
PUB_KEY = bytes(32)
ADDRESS = address_of(PUB_KEY)
SLASHING = "/store/slashing/key"
STAKING = "/store/staking/key"
PARAMS_PATH = "/cosmos.slashing.v1beta1.Query/Params"
NO_STORE = {"code": 4, "codespace": "store", "log": "no such store: staking: unknown request"}
FAILURES = {
    "not ready": {"code": 26, "codespace": "sdk", "log": "app is not ready; please wait for first block"},
    "panic": {"code": 111222, "codespace": "undefined"},
    "pruned": {"code": 0, "log": "version does not exist"},
}


class Sentry:
    """A node whose state a test changes between polls. `errors` maps query paths to the application's response."""

    def __init__(self):
        self.height = 100
        self.block_age = 0
        self.is_catching_up = False
        self.is_in_set = True
        self.serves_set = True
        self.is_voting = False
        self.info = signing_info()
        self.flag = False
        self.errors = {}

    def state(self):
        return NodeState(
            height=self.height,
            sync_info={"latest_block_time": rfc3339(time.time() - self.block_age), "catching_up": self.is_catching_up},
            powers_at=lambda _: {ADDRESS if self.is_in_set else "CD" * 20: 1} if self.serves_set else None,
            commit_at=lambda _: {"signatures": [commit_entry(ADDRESS) if self.is_voting else ABSENT]},
            store=slashing_store(ADDRESS, self.info, is_jailed=self.flag),
        )

    def error_for(self, target):
        return next(
            ((200, {"response": error}) for path, error in self.errors.items() if path in unquote(target)), None
        )

    def read(self, **changes):
        vars(self).update(changes)
        return self.reader.read().report


@pytest.fixture
def sentry():
    sentry = Sentry()
    with serve(sentry.state, intercept=sentry.error_for) as url:
        sentry.url = url
        sentry.rpc = NodeRpc(url)
        sentry.reader = ValidatorReader(sentry.rpc, "c-1", ADDRESS)
        yield sentry


def gauges(report):
    text = scrape(Metrics(()), replace(STATUS, chains=(replace(CHAIN, on_chain=report),))).decode()
    return {line.partition("{")[0]: line.rpartition(" ")[2] for line in text.splitlines() if line.startswith("cmkms")}


def history_of(tmp_path, *reports):
    history = History(tmp_path / "history")
    for report in reports:
        chain = replace(CHAIN, on_chain=report, notice=text_of(exclusion(report)))
        history.record_changes(replace(STATUS, chains=(chain,)), {})
    return [entry.text for entry in history.latest][::-1]


# ------------------------------------------------------------------------------------------------- other staking stores


def test_new_reader_shows_jailing_after_the_jail_time_without_a_staking_store(sentry):
    report = sentry.read(errors={STAKING: NO_STORE}, info=signing_info(until=PAST), is_in_set=False)
    assert (report.is_jailed, report.incomplete) == (True, "")


def test_return_to_the_set_ends_the_jailing_without_a_staking_store(sentry):
    report = sentry.read(errors={STAKING: NO_STORE}, info=signing_info(until=PAST))
    assert (exclusion(report), gauges(report)["cmkms_jailed"]) == (None, "0.0")
    assert exclusion(sentry.read(is_in_set=False)).code == "perhaps-jailed"


@pytest.mark.parametrize("info", [signing_info(), signing_info(until=PAST, counted=500)], ids=["never", "long ago"])
def test_leaving_the_set_is_not_blamed_on_an_earlier_jailing_or_on_the_key(sentry, info):
    report = sentry.read(errors={STAKING: NO_STORE}, info=info, is_in_set=False)
    assert (exclusion(report).code, "cmkms_jailed" in gauges(report)) == ("perhaps-jailed", False)


@pytest.mark.parametrize(
    "state",
    [
        pytest.param({"info": signing_info(until=FUTURE), "errors": {STAKING: NO_STORE}}, id="consumer chain"),
        pytest.param({"info": signing_info(until=PAST), "flag": True}, id="epoch outlasts the jail time"),
    ],
)
def test_jailed_validator_that_is_still_in_the_set_is_reported(sentry, state):
    problem = exclusion(sentry.read(is_voting=True, **state))
    assert problem.code == "jailed"


# ------------------------------------------------------------------------------------------------------- failed queries


@pytest.mark.parametrize("failure", FAILURES)
@pytest.mark.parametrize("path", [SLASHING, STAKING])
def test_failed_query_leaves_the_jail_status_unknown(sentry, tmp_path, path, failure):
    jailed = sentry.read(info=signing_info(until=PAST), flag=True, is_in_set=False)
    report = sentry.read(errors={path: FAILURES[failure]})
    assert f"/abci_query for {path} failed" in report.incomplete
    assert (exclusion(report).code, "cmkms_jailed" in gauges(report)) == ("perhaps-jailed", False)
    assert [entry.split()[0] for entry in history_of(tmp_path, jailed, report)] == ["JAILED"]


def test_store_that_has_responded_before_is_not_taken_for_missing(sentry):
    sentry.read()
    assert sentry.read(errors={SLASHING: NO_STORE}).is_jail_unknown


def test_failed_parameter_query_does_not_hide_the_jailing(sentry):
    assert sentry.read(info=signing_info(until=FUTURE), errors={PARAMS_PATH: FAILURES["panic"]}).is_jailed


def test_unreadable_validator_set_yields_no_metric_and_resolves_nothing(sentry, tmp_path):
    reports = sentry.read(), sentry.read(is_in_set=False), sentry.read(serves_set=False)
    assert [gauges(report).get("cmkms_in_validator_set") for report in reports] == ["1.0", "0.0", None]
    assert not any("resolved" in entry for entry in history_of(tmp_path, *reports))


def test_unknown_status_of_one_key_is_not_replaced_by_another_key_without_a_record():
    merged = combine([OnChain(9, is_outside=True), OnChain(9, is_set_unknown=True, is_jail_unknown=True)])
    assert (merged.shows_set, merged.shows_jail) == (False, False)


@pytest.mark.parametrize(
    ("info", "error", "usage"),
    [
        (signing_info(until=PAST), NO_STORE, Needed),
        (b"", NO_STORE, Unused),
        (b"", FAILURES["not ready"], Unknown),
    ],
    ids=["jailed", "not a validator", "query fails"],
)
def test_key_counts_as_unused_only_if_it_is_known_not_to_be_jailed(sentry, info, error, usage):
    sentry.is_in_set = False
    sentry.info = info
    sentry.errors = {STAKING: error}
    assert type(read_key_usage(sentry.url, "c-1", PUB_KEY, 100)) is usage


# ---------------------------------------------------------------------------------------------------------------- clock


def test_node_whose_height_rises_is_read_although_the_clock_is_ahead(sentry):
    assert "clock is ahead" in sentry.read(block_age=600, is_voting=True).trouble
    report = sentry.read(height=101, info=signing_info(until=FUTURE))
    assert (report.trouble, report.height, report.signed, report.is_jailed) == ("", 101, 101, True)
    assert 500 < report.clock_ahead <= 601


def test_halt_is_noticed_although_the_clock_is_ahead(sentry):
    sentry.read(block_age=600)
    sentry.read(height=101)
    assert (sentry.read(block_age=630).is_behind, sentry.read(block_age=730).is_behind) == (False, True)


def test_halt_soon_after_a_new_block_is_not_blamed_on_the_clock(sentry):
    sentry.read(block_age=6)
    sentry.read(height=101)
    assert sentry.read(block_age=122).is_behind


def test_node_that_is_catching_up_is_not_blamed_on_the_clock(sentry):
    sentry.read(block_age=600, is_catching_up=True)
    assert "still catching up" in sentry.read(height=200).trouble


def test_corrected_clock_is_no_longer_reported(sentry):
    sentry.read(block_age=600)
    sentry.read(height=101)
    assert sentry.read(block_age=0).clock_ahead == 0
