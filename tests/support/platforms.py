"""Make cmkms word its advice for a given platform, wherever the tests run."""

from pathlib import Path

from cmkms.problems import actions
from cmkms.problems.actions import Platform

CONTAINERS = (Platform.CONTAINER, Platform.KUBERNETES)


def run_on(platform, monkeypatch):
    monkeypatch.setattr(actions, "_SYSTEMD", Path("/nonexistent"))
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    monkeypatch.setenv("container", "" if platform is Platform.HOST else "oci")
    if platform is Platform.KUBERNETES:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    else:
        monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
