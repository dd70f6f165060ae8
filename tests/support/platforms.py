"""Make cmkms word its advice for a given platform, wherever the tests run."""

from pathlib import Path

import pytest

from cmkms.problems import actions
from cmkms.problems.actions import Platform
from tests.support.packaging.dockerfile_steps import why_not_here

CONTAINERS = (Platform.CONTAINER, Platform.KUBERNETES)
needs_mounts = pytest.mark.skipif(bool(why_not_here()), reason=why_not_here())


def run_on(platform, monkeypatch):
    monkeypatch.setattr(actions, "_SYSTEMD", Path("/nonexistent"))
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    monkeypatch.setenv("container", "" if platform is Platform.HOST else "oci")
    if platform is Platform.KUBERNETES:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    else:
        monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
