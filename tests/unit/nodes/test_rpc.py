"""Reading a validator's on-chain state (signatures, missed blocks, jailing) from CometBFT and Cosmos SDK RPCs."""

import time

import pytest
from msgspec.structs import replace

from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import unix
from cmkms.nodes.rpc.validator import ValidatorReader
from tests.support.node_rpc import OURS, node, signing_info

PAST = 1_700_000_000
FUTURE = 4_000_000_000


def read(**how):
    with node(**how) as rpc:
        return ValidatorReader(rpc, "c-1", OURS).read().report


def test_report_has_the_last_signature_the_missed_blocks_and_its_time():
    before = time.time()
    report = read(signed=(98, 99))
    assert replace(report, observed_at="") == OnChain(height=100, signed=99, missed=12, window=10_000, may_miss=9_500)
    assert report.misses_left == 9_488
    assert before - 0.001 <= unix(report.observed_at) <= time.time()


@pytest.mark.parametrize(
    ("how", "expected"),
    [
        pytest.param({"info": signing_info(until=FUTURE)}, (True, "2096-10-02", False), id="still in the set"),
        pytest.param(
            {"info": signing_info(until=PAST), "is_jailed": True, "validators": ()},
            (True, "2023-11-14", False),
            id="time served",
        ),
        pytest.param({"info": signing_info(until=PAST), "validators": ()}, (False, "", False), id="too little stake"),
        pytest.param({"info": b"", "is_jailed": True, "validators": ()}, (True, "", False), id="never bonded"),
        pytest.param({"info": signing_info(until=253402300799, tombstoned=True)}, (True, "", True), id="tombstoned"),
    ],
)
def test_jail_is_read_from_the_slashing_and_staking_modules(how, expected):
    report = read(**how)
    assert (report.is_jailed, report.jailed_until[:10], report.is_tombstoned) == expected


@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ({"sync": {"catching_up": True}}, "still catching up"),
        ({"sync": {"latest_block_time": "2023-11-14T22:13:20.123456789Z"}}, "latest block is"),
        ({"chain": "c-2"}, "is on chain c-2, not c-1"),
        ({"chain": "`rm`\x1b[2J\n" + "x" * 200}, "is on chain \"'rm' [2J xxx"),
    ],
)
def test_node_that_is_behind_or_on_another_chain_shows_no_figures(how, reason):
    report = read(signed=(98, 99), **how)
    assert reason in report.trouble
    assert (report.signed, report.window, len(report.trouble) < 200) == (0, 0, True)


@pytest.mark.parametrize("validators", [(), ("CD" * 20,), tuple(f"{number:040X}" for number in range(250))])
def test_key_without_signatures_is_searched_on_every_page_of_validators(validators):
    assert (read(validators=validators).is_outside, read(validators=(*validators, OURS)).is_outside) == (True, False)


def test_chain_without_slashing_has_no_record():
    report = read(abci=(200, {"response": {"code": 6, "log": "unknown query path"}}))
    assert replace(report, observed_at="") == OnChain(height=100)


@pytest.mark.parametrize(
    ("abci", "reason"),
    [
        ((403, {}), "/abci_query failed with HTTP 403"),
        ((200, {"response": []}), "unexpected format"),
        ((200, {"response": {"value": "/////w=="}}), "unexpected format"),
    ],
)
def test_blocks_are_reported_even_if_the_application_cannot_be_queried(abci, reason):
    report = read(signed=(99,), abci=abci)
    assert (report.trouble, report.signed, report.has_record) == ("", 99, False)
    assert reason in report.incomplete


def test_second_poll_repeats_neither_final_commits_nor_the_parameters():
    calls = []
    with node(signed=(99,), calls=calls) as rpc:
        reader = ValidatorReader(rpc, "c-1", OURS)
        first = reader.read().report
        calls.clear()
        assert replace(reader.read().report, observed_at=first.observed_at) == first
    assert [call.partition("path")[0] for call in calls] == ["/status", "/commit?height=100", "/abci_query?"]
