"""The HTML status page at `/`: its content, escaping and live updates in a real browser."""

import asyncio
import html
import re
import shutil

import pytest
from msgspec.structs import replace

from cmkms.diagnosis.summary import summary
from cmkms.monitoring.on_chain import Block, Presence
from cmkms.problems import Verbatim
from tests.support.reports import sign_event
from tests.support.states import Cluster, all_statuses
from tests.support.statuses import MISSING, found, judged, peer
from tests.support.timeouts import within

CHROMIUM = shutil.which("chromium")
FLAGS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"),
    *("--enable-logging=stderr", "--virtual-time-budget=2500", "--dump-dom"),
)
MARKUP = "</title><script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"


async def test_page_shows_refused_requests(served):
    served.recent.record_request(
        sign_event("testnet-1", "prevote", height=21, who="x", result="refused", reason="conflict")
    )
    text = (await served.client.get("/")).text
    assert "Refused: prevote 21/0 on testnet-1: conflict" in text


async def test_strip_shows_the_last_100_blocks_with_the_cause_of_each_miss(served):
    blocks = served.recent.blocks["testnet-1"]
    shown = {
        height: Block(Presence.MISSED if height == 150 else Presence.SIGNED, 0, height) for height in range(100, 200)
    }
    blocks.observe(shown, 0.0, 10.0)
    blocks.requested(200)
    blocks.settle(served.recent.evidence("testnet-1"))
    cells = re.findall(
        r'<li class="(\S+)" tabindex="-1" title="Block (\d+): (.*?)"', (await served.client.get("/")).text
    )
    assert [int(height) for _, height, _ in cells] == [*range(101, 201)]
    assert [cell for cell in cells if cell[0] != "signed"] == [
        ("missed", "150", f"missed; {html.escape(blocks.runs[0].why)}"),
        ("unchecked", "200", "not yet checked"),
    ]


@pytest.mark.parametrize(("missed", "is_amber"), [(23, False), (4750, False), (4751, True)])
async def test_past_misses_are_amber_only_if_jail_is_near(served, missed, is_amber):
    served.status = Cluster().on_chain(missed=missed).chain(misses=MISSING.misses).status()
    text = (await served.client.get("/")).text
    assert (f"missed {missed} of the last 10000 blocks" in text, 'class="doubt"' in text) == (True, is_amber)


async def test_own_count_of_misses_stands_in_for_the_chains(served):
    served.status = Cluster().without_rpc(1).chain(heights_missed=3, heights_counted=100).status()
    assert "3 of the last 100 heights" in (await served.client.get("/")).text


async def test_page_renders_the_verdict_in_every_state(served):
    for status in all_statuses().values():
        served.status = status
        verdict = summary(served.status)
        text = (await served.client.get("/")).text
        assert f'class="{verdict.tone}" role="status">\n<h1>{verdict.outcome.words.capitalize()}</h1>' in text
        assert verdict.advice in html.unescape(re.sub("</?code>", "`", text))
        assert text.count("What to do") == bool(verdict.advice)


@pytest.mark.skipif(CHROMIUM is None, reason="needs the browser `chromium`")
async def test_browser_escapes_untrusted_text_and_refreshes(served, tmp_path):
    chain = replace(served.status.chains[0], chain_id=MARKUP)
    served.status = replace(served.status, chains=(chain,), peers=(peer("b", detail=MARKUP),))
    later = judged(found(chain, obstacle=Verbatim(MARKUP)), peers=served.status.peers)

    def snapshot_once():
        now = served.status
        served.status = later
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
