"""The HTML status page at `/`: its content, escaping and live updates in a real browser."""

import asyncio
import shutil

import pytest
from msgspec.structs import replace

from cmkms.common.reports import SignEvent
from cmkms.monitoring.on_chain import OnChain
from tests.support.statuses import peer
from tests.support.timeouts import within

CHROMIUM = shutil.which("chromium")
FLAGS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"),
    *("--enable-logging=stderr", "--virtual-time-budget=2500", "--dump-dom"),
)
MARKUP = "</title><script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"


async def test_page_shows_refused_requests(served):
    served.recent.signed(SignEvent("testnet-1", "prevote", 21, 0, 2, b"", "x", "refused", "conflict"))
    text = (await served.client.get("/")).text
    assert "Refused: prevote 21/0 on testnet-1: cmkms already signed a different block there" in text


async def test_votes_lost_before_recovery_are_not_shown_as_a_problem(served):
    """Otherwise the advice to activate the cluster would stay on the page in red after it had been followed."""
    lost = SignEvent("testnet-1", "prevote", 21, 0, 2, b"", "x", "gone", "outage", "run `cmkms cluster begin`", 5.0)
    served.recent.signed(lost)
    chain = served.status.chains[0]
    for since, is_trouble in (("2023-11-14T22:13:20.000Z", True), ("2100-01-01T00:00:00.000Z", False)):
        served.status = replace(served.status, chains=(replace(chain, since=since),))
        assert ('<p class="bad">' in (await served.client.get("/")).text) is is_trouble


async def test_missed_blocks_come_from_the_chain_if_known(served):
    chain = replace(served.status.chains[0], heights_missed=3, heights_counted=100)
    served.status = replace(served.status, chains=(chain,))
    assert "missed 3 of the last 100 heights" in (await served.client.get("/")).text
    counted = replace(chain, on_chain=OnChain(height=100, signed=99, missed=12, window=10_000, may_miss=9_500))
    served.status = replace(served.status, chains=(counted,))
    assert "missed 12 of the last 10000 blocks, and can miss 9488 more" in (await served.client.get("/")).text


@pytest.mark.skipif(CHROMIUM is None, reason="needs the browser `chromium`")
async def test_browser_escapes_untrusted_text_and_refreshes(served, tmp_path):
    chain = replace(served.status.chains[0], chain_id=MARKUP)
    served.status = replace(served.status, chains=(chain,), peers=(peer("b", detail=MARKUP),))
    later = replace(served.status, chains=(replace(chain, can_sign=False, waiting_for=MARKUP),))

    def snapshot_once():
        now, served.status = served.status, later
        return now

    served.snapshots = snapshot_once
    browser = await asyncio.create_subprocess_exec(
        *(CHROMIUM, *FLAGS, f"--user-data-dir={tmp_path}", f"http://{served.address}/"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    shown, log = await asyncio.wait_for(browser.communicate(), within(20))
    assert b"<title>Cannot sign \xc2\xb7 a</title>" in shown
    assert b"<h1>Cannot sign</h1>" in shown
    assert b"Content Security Policy" not in log
