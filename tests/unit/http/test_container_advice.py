"""What a replica in a container advises over HTTP."""

import pytest

from cmkms.problems.actions import Platform
from cmkms.problems.host import RestartNeeded
from tests.support.platforms import run_on
from tests.support.statuses import judged


@pytest.mark.parametrize("path", ["/", "/status"])
async def test_page_advises_restarting_the_container(served, monkeypatch, path):
    run_on(Platform.CONTAINER, monkeypatch)
    served.status = judged(on_host=[RestartNeeded()])
    body = (await served.client.get(path)).text
    assert ("restart the cmkms container" in body, "systemctl" in body) == (True, False)
