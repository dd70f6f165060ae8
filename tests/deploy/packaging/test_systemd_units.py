"""The systemd units: required restart and hardening settings, and validation with `systemd-analyze`."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

CONFIGS = Path(__file__).resolve().parents[3] / "configs"
DOCS = CONFIGS.parent / "docs"
UNIT = CONFIGS / "cmkms.service"
RELAY = CONFIGS / "cmkms-relay.service"
HAS_ANALYZE = shutil.which("systemd-analyze") is not None


def settings(unit=UNIT):
    found = {}
    for line in unit.read_text().splitlines():
        if re.match(r"[A-Z]\w+=", line):
            name, _, value = line.partition("=")
            found.setdefault(name, []).append(value)
    return found


def analyze(*arguments):
    command = ["systemd-analyze", *arguments]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60, stdin=subprocess.DEVNULL)
    return done.stdout + done.stderr


LINES = """
Type=notify Restart=always RestartPreventExitStatus=2 StartLimitIntervalSec=0
StateDirectory=cmkms StateDirectoryMode=0700 UMask=0077
LimitCORE=0 NoNewPrivileges=yes ProtectSystem=strict CapabilityBoundingSet=
"""


@pytest.mark.parametrize("line", LINES.split())
def test_unit_contains_required_setting(line):
    name, _, value = line.partition("=")
    assert settings()[name] == [value]


def test_no_unit_or_recipe_mounts_a_runtime_directory():
    """It is missing while its service is stopped, and a mount of it goes stale when systemd recreates it."""
    files = [*CONFIGS.rglob("*.service"), *CONFIGS.rglob("*.md"), *DOCS.rglob("*.md")]
    mounts = re.compile(r"(?:ReadWrite|ReadOnly|Bind|BindReadOnly)Paths=([^`\n]*)")
    mounted = {file: " ".join(mounts.findall(file.read_text())) for file in files}
    assert mounted[DOCS / "reference/CONNECTIONS.md"] == mounted[RELAY] == "/run"
    assert not [file for file, paths in mounted.items() if "/run/" in paths]


@pytest.mark.skipif(not HAS_ANALYZE, reason="no systemd-analyze on this machine")
@pytest.mark.parametrize("file", [UNIT, RELAY], ids=lambda file: file.stem)
def test_unit_passes_systemd_analyze_verify(tmp_path, file):
    # cmkms is not installed at the unit's path, which systemd would otherwise report.
    unit = tmp_path / file.name
    unit.write_text(re.sub(r"(?m)^ExecStart=\S+", "ExecStart=/bin/true", file.read_text()))
    assert analyze("verify", str(unit)) == ""
