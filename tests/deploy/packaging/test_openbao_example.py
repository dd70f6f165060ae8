"""The OpenBao example in configs/openbao: a real server initializes itself, and cmkms generates a key in it.

The tests use no container engine, so compose.yaml is only checked for consistency with the other files.
"""

import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

from cmkms.cli import app
from tests.support.command_tree import complaint
from tests.support.key_stores import OpenBao
from tests.support.ports import free_port

FILES = Path(__file__).resolve().parents[3] / "configs" / "openbao"
TEXT = (FILES / "compose.yaml").read_text()
SERVICES = yaml.safe_load(TEXT)["services"]
REPLICAS = ("node-0", "node-1", "node-2")


def test_compose_file_is_consistent_with_the_config_files():
    for name in REPLICAS:
        assert SERVICES[name]["environment"]["CMKMS_ID"] == name
        assert SERVICES[name]["volumes"] == [f"{name}:/var/lib/cmkms", "./config.toml:/var/lib/cmkms/config.toml:ro"]
        assert f"{name}={name}:9430" in (FILES / "config.toml").read_text()
    made = re.findall(r'"([A-Z_]+)=\$', TEXT)
    used = re.findall(r'env_var = "(\w+)"|env://(\w+)', (FILES / "openbao.hcl").read_text())
    assert {"".join(words) for words in used} == set(made)


def test_commands_in_comments_are_valid():
    quoted = re.findall(r"(?:entrypoint cmkms node-0|node-0 cmkms) (.*)", TEXT)
    assert [complaint(shlex.split(command)) for command in quoted] == ["", ""]


@pytest.mark.slow
def test_generated_key_survives_openbao_restart(tmp_path, monkeypatch):
    port = free_port()
    secrets = {"SEAL_KEY": "ab" * 32, "TOKEN": "of-the-replicas", "PASSWORD": "of-the-page"}
    for name, value in secrets.items():
        monkeypatch.setenv(name, value)
    config = tmp_path / "openbao.hcl"
    text = (FILES / "openbao.hcl").read_text().replace("/openbao/file", str(tmp_path / "store"))
    text = text.replace("0.0.0.0:8200", f"127.0.0.1:{port}").replace("openbao:8200", f"127.0.0.1:{port}")
    config.write_text(text.replace("openbao:8201", f"127.0.0.1:{free_port()}"))
    (tmp_path / "store").mkdir()

    home = tmp_path / "home"
    home.mkdir(mode=0o700)
    text = (FILES / "config.toml").read_text().replace("openbao:8200", f"127.0.0.1:{port}")
    (home / "config.toml").write_text(text)
    monkeypatch.setenv("VAULT_TOKEN", secrets["TOKEN"])
    monkeypatch.setenv("CMKMS_ID", "node-0")

    def run(*words):
        ran = CliRunner().invoke(app, [*words, "--home", str(home)])
        assert ran.exit_code == 0, ran.stderr
        return ran.stdout

    run("init")
    with closing(OpenBao(config, port)) as store:
        store.health(200)
        made = run("key", "generate")
        login = store.do("POST", "auth/userpass/login/operator", {"password": secrets["PASSWORD"]})
        store.token = login["auth"]["client_token"]
        assert "priv_key" in store.do("GET", "secret/data/validator")["data"]["data"]
    with closing(OpenBao(config, port)) as store:
        store.health(200)
        address = re.search(r"[0-9A-F]{40}", made)[0]
        assert address in run("key", "show")
