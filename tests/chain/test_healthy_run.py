"""A healthy validator on a real Cosmos SDK chain raises no warning, even with a restart and a membership change."""

import json
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.chain.chain import READY_SECONDS
from tests.chain.sdk import SdkChain
from tests.chain.sdk_faults import Site
from tests.support.binaries import MINID, Unavailable
from tests.support.membership_changes import change, lose

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.proof,
    pytest.mark.timeout(0),
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="needs `prometheus`"),
]
PROGRAMS = (MINID,)


def headline(site, member):
    return re.search(r'id="verdict" class="(\w+)"(.*?)</section>', site.get("/", member).text, re.DOTALL).groups()


def assert_green_for(site, seconds):
    def warnings():
        return [text for tone, text in (headline(site, member) for member in site.cluster.members) if tone != "good"]

    site.cluster.wait_ready(READY_SECONDS)
    site.wait_for("a green status on every replica", lambda: not warnings())
    ends_at = time.monotonic() + seconds
    while time.monotonic() < ends_at:
        assert not (found := warnings()), found[0]
        time.sleep(0.5)


def restart(site):
    site.cluster.terminate("node-1")
    site.cluster.start("node-1")


def change_membership(site):
    site.cluster.terminate("node-2")
    lose(site.cluster, "node-2")
    site.cluster.start("node-2")
    site.cluster.replica("node-2").wait_healthy(READY_SECONDS)
    change(site.cluster, "node-0")


def test_status_stays_green_and_no_alert_fires(request, tmp_path, ended, figure):
    try:
        site = Site(SdkChain(tmp_path, ended), ended, has_relay=True)
    except Unavailable as reason:
        pytest.skip(str(reason))
    site.start()
    minutes = request.config.getoption("--soak-minutes")
    first = site.chain.height()
    for work in (restart, change_membership):
        assert_green_for(site, 60 * minutes / 3)
        with ThreadPoolExecutor(1) as pool:
            working = pool.submit(work, site)
            while not working.done():  # The status rightly mentions the missing replica, but nothing else.
                status = site.status()
                assert (status["inclusion"]["state"], status["warnings"], status["missing"]) == ("included", {}, None)
                assert "sentry" not in headline(site, "node-0")[1]
                time.sleep(0.05)
            working.result()
    assert_green_for(site, 60 * minutes / 3)
    assert site.status()["roster"]["number"] == 2
    assert site.query('max_over_time(ALERTS{alertstate="firing"}[1d])') == []
    warnings = [one["text"] for one in json.loads(site.run("history", "--json").stdout) if one["kind"] == "doubt"]
    figure(f"{minutes} minutes, {site.chain.height() - first} blocks, missed {site.missed(first)}, history {warnings}")
