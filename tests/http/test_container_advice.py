"""What a replica in a container advises over HTTP."""

import pytest
from msgspec.structs import replace

from cmkms.problems.actions import Platform
from cmkms.problems.host import RestartNeeded
from tests.support.platforms import run_on


@pytest.mark.parametrize("path", ["/", "/status"])
async def test_page_advises_restarting_the_container(served, monkeypatch, path):
    run_on(Platform.CONTAINER, monkeypatch)
    served.status = replace(served.status, troubles=(str(RestartNeeded()),))
    body = (await served.client.get(path)).text
    assert ("restart the cmkms container" in body, "systemctl" in body) == (True, False)
