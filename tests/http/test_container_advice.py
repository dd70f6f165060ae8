"""What a replica in a container advises over HTTP."""

import pytest
from msgspec.structs import replace

from cmkms.problems.host import RestartNeeded


@pytest.mark.parametrize("path", ["/", "/status"])
async def test_page_advises_restarting_the_container(served, monkeypatch, tmp_path, path):
    monkeypatch.setattr("cmkms.problems.container._SYSTEMD", tmp_path / "absent")
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    monkeypatch.setenv("container", "oci")
    served.status = replace(served.status, troubles=(str(RestartNeeded()),))
    body = (await served.client.get(path)).text
    assert ("restart the cmkms container" in body, "systemctl" in body) == (True, False)
