"""On a real Cosmos SDK chain, every injected fault is reported with the right cause within five blocks."""

import html
import re
import shutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from cmkms.monitoring.miss_causes import MissCause, code_of, describe
from cmkms.problems.manual import remedy_for
from judge.signer_cluster import HomeSetup
from tests.chain import sdk_faults as faults
from tests.chain.sdk import SdkChain
from tests.support.binaries import MINID, REFERENCE_SIGNER, Unavailable
from tests.support.screens import unwrapped

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.timeout(300),
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="needs `prometheus`"),
]
PROGRAMS = (MINID, REFERENCE_SIGNER)

_WITHIN_BLOCKS = 5
_ELECTIONS = 4
"""Enough for leadership to follow the node, or to try each replica's connection to the key store once."""
_CASES = [
    (faults.node_frozen, MissCause.NODE_SILENT, ""),
    (faults.node_without_peers, MissCause.NODE_SILENT, ""),
    (faults.node_gets_blocks_late, MissCause.NODE_LATE, ""),
    (faults.link_slow, MissCause.NODE_LINK, "link"),
    (faults.node_killed, MissCause.NO_NODE, ""),
    (faults.majority_killed, MissCause.NO_QUORUM, ""),
    (faults.rebooted_without_sentry, MissCause.VERIFICATION, ""),
    (faults.key_store_down, MissCause.KEY_STORE, "kms"),
    (faults.key_store_slow, MissCause.KEY_STORE, "kms"),
    (faults.disks_slow, MissCause.DISK, ""),
    (faults.disks_fail, MissCause.DISK, ""),
    (faults.stray_node_votes_ahead, MissCause.CONFLICT, "stray-node"),
    (faults.votes_leave_late, MissCause.NOT_INCLUDED, "slow-chain"),
    (faults.relay_killed, MissCause.NO_NODE, "relay"),
    (faults.node_frozen, MissCause.NODE_SILENT, "relay"),
    (faults.majority_killed, MissCause.NO_QUORUM, "relay"),
    (faults.majority_killed, MissCause.NO_QUORUM, "shares"),
    (faults.rebooted_without_sentry, MissCause.VERIFICATION, "shares"),
    (faults.node_gets_blocks_late, MissCause.NODE_LATE, "clock-behind"),
]


@pytest.fixture
def site(request, tmp_path, ended, setup):
    try:
        chain = SdkChain(tmp_path, ended)
    except Unavailable as reason:
        pytest.skip(str(reason))
    home_setup = HomeSetup.SHARES if setup == "shares" else HomeSetup.CLUSTER_INIT
    site = faults.Site(
        chain,
        ended,
        home_setup=home_setup,
        has_relay=setup == "relay",
        has_stray_node=setup == "stray-node",
        has_link=setup == "link",
    )
    if setup == "kms":
        site.move_key_to(request.getfixturevalue("kms"))
    elif setup == "slow-chain":
        site.slow_down_other_validator()
    elif setup == "clock-behind":
        site.dials["node-0"].turn(clock_seconds=-90.0)
    site.start()
    return site


def shown_cause(site, member):
    """Return the cause that a replica gives for the current misses or, if it cannot see the chain, for the outage."""
    status = site.status(member)
    return status["missing"]["cause"] if status["missing"] else None if status["on_chain"]["height"] else status["held"]


def in_prometheus(site, cause):
    series = f'{{__name__=~"cmkms_missing_blocks|cmkms_vote_held", cause="{cause}"}}'
    return bool(site.query(series))


@pytest.mark.parametrize(
    ("fault", "cause", "setup"), _CASES, ids=[f"{fault.__name__}-{setup or 'plain'}" for fault, _, setup in _CASES]
)
def test_fault_is_reported_with_its_cause(site, fault, cause, figure):
    chain = site.chain
    start = site.chain.height()
    with fault(site):
        injected = chain.height()
        term = site.get("/status").json()["term"]
        reported = _height_when_reported(site, cause)
        if fault in {faults.votes_leave_late, faults.disks_slow, faults.key_store_slow}:
            # Each of our own proposals includes our vote and ends the streak, so only the scattered misses last.
            site.wait_for("scattered misses", lambda: _is_lasting(site.status()["missing"]))
        _assert_shown_everywhere(site, cause)
        # A held vote can be reported before the next block makes the miss final.
        site.wait_for("a streak of misses", lambda: _first_streak(site.missed(injected)))
        blocks = reported - max(_first_streak(missed := site.missed(injected)) - 1, injected)
        figure(f"{cause} on every replica after {blocks} blocks")
        assert blocks <= _WITHIN_BLOCKS, f"reported at {reported}, missed {missed}"
        elections = site.get("/status").json()["term"] - term
        figure(f"{elections} elections during the fault")
        assert elections <= _ELECTIONS
        during = range(injected + 1, max(chain.height(), injected + 3))

    if fault is not faults.disks_fail:
        site.wait_until_healthy()
        _assert_recorded(site, cause, site.missed(start), during, figure)


def _is_lasting(missing):
    """Return True for scattered misses, or for a streak that our proposals, every fifth block, have not ended."""
    return missing and (missing["of_last"] or missing["blocks"] > 10)


def _first_streak(missed):
    """Return where three consecutive misses begin. Our own proposal includes our vote, and may end a shorter run."""
    return next((height for height in missed if {height + 1, height + 2} <= {*missed}), None)


def _height_when_reported(site, cause):
    """Return the chain's height once every replica and Prometheus have shown the cause. Each is polled separately."""

    def wait_for(member):
        is_shown = (lambda: shown_cause(site, member) == cause) if member else lambda: in_prometheus(site, cause)
        site.wait_for(f"the cause {cause} in {member or 'Prometheus'}", is_shown)
        return site.chain.height()

    with ThreadPoolExecutor() as pool:
        return max(pool.map(wait_for, (*site.cluster.alive, None)))


def _assert_shown_everywhere(site, cause):
    # Without a sentry, the misses show only once the node has moved past several refused heights.
    site.wait_for("missing blocks", lambda: site.status()["missing"])
    page = site.get("/").text
    printed = site.run("status").stdout
    check = site.run("status", "--check")
    headline = unwrapped(printed.partition("\n\n")[0])
    assert headline.startswith("MISSING BLOCKS")
    assert (site.sentry.address if site.status()["on_chain"]["trouble"] else "left until jail") in headline
    assert "<h1>Missing blocks</h1>" in page
    assert check.returncode == 1
    for text in (headline, html.unescape(page), check.stderr):
        assert describe(cause, "") in text
    entry = ("no-relay" if site.relay else "no-node") if cause is MissCause.NO_NODE else code_of(cause)
    advice = "`cmkms cluster renew-guard" if "guard is disabled" in headline else remedy_for(entry)
    assert cause is MissCause.NO_QUORUM or advice in re.sub(r" --home [^`]+", "", headline)
    assert (headline.count("What to do"), len(printed.splitlines()) <= 24) == (1, True)


def _assert_recorded(site, cause, missed, during, figure):
    """Check that the misses on record are exactly the chain's, and that the fault gets most of the blame."""
    site.status()  # This brings `site.causes` up to date.
    counts = Counter(cause for height, cause in site.causes.items() if height in during)
    figure(f"missed during the fault: {dict(counts)}")
    assert sorted(height for height in site.causes if height >= missed[0]) == missed
    assert counts.most_common(1)[0][0] == cause
    assert site.run("status", "--check").returncode == 0
    site.wait_for("the history", lambda: describe(cause, "") in site.run("history").stdout)
    counter = f'cmkms_missed_blocks_total{{cause="{cause}", instance="{site.cluster.replica("node-0").http_addr}"}}'
    site.wait_for("the counter", lambda: site.query(counter)[0][1] >= counts[cause])
