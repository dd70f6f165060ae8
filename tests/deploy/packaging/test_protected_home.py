"""A daemon that needs a path under /home names the unit's `ProtectHome=` setting, rather than blaming the owner."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.operator import Operator
from tests.support.packaging.dockerfile_steps import why_not_here
from tests.support.ports import free_port
from tests.support.timeouts import within

pytestmark = pytest.mark.skipif(bool(why_not_here()), reason=why_not_here())

# The unit hides both, but the test needs the one that contains the checkout.
PROTECTED = "/root" if Path(__file__).resolve().is_relative_to("/home") else "/home"
HIDDEN = f"{PROTECTED}/operator/kms"


def run_as_service(*arguments: str) -> str:
    """Run cmkms behind an inaccessible mount, which is how systemd implements `ProtectHome=yes`."""
    script = f'mount -t tmpfs -o mode=0,ro tmpfs {PROTECTED}; exec setpriv --bounding-set=-all "$@"'
    command = ["unshare", "--mount", "sh", "-ec", script, "sh", sys.executable, "-m", "cmkms", *arguments]
    environment = os.environ | {"INVOCATION_ID": "1", "CMKMS_HTTP_ADDR": f"127.0.0.1:{free_port()}"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=within(10), check=False)
    return done.stdout + done.stderr


@pytest.mark.parametrize("command", ["start", "relay"])
@pytest.mark.parametrize("is_linked", [False, True])
def test_hidden_home_names_the_unit(tmp_path, command, is_linked):
    (link := tmp_path / "link").symlink_to(HIDDEN)
    output = run_as_service(command, "--home", str(link) if is_linked else HIDDEN)
    assert "ProtectHome=" in output
    assert "chown" not in output


VAULT = 'key = "vault:secret/key"\n[vault]\naddr = "https://127.0.0.1:9"\n'
SETTINGS = {
    "key": f'key = "{HIDDEN}/key.json"',
    "token": f'{VAULT}token = "file:{HIDDEN}/token"',
    "ca_file": f'{VAULT}token = "dummy"\nca_file = "{HIDDEN}/ca.pem"',
}


@pytest.mark.parametrize("setting", SETTINGS)
def test_hidden_file_names_the_unit(tmp_path, setting):
    operator = Operator(tmp_path / "home")
    assert operator.init("--standalone").code == operator.at_home("key", "generate").code == 0
    common = f'id = "a"\npeer = "a=127.0.0.1:{free_port()}"\nchain_id = "c"\nvalidator_addr = "unix:///run/no-node"\n'
    (operator.home / "config.toml").write_text(common + SETTINGS[setting])
    assert "ProtectHome=" in run_as_service("start", "--home", str(operator.home))
