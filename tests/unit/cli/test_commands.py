"""CLI-wide behavior: the command tree, aliases, suggestions, exit codes, lazy imports and secret redaction."""

import base64
import json
import os
import re
import subprocess
import sys

import pytest

from tests.support import fork_server
from tests.support.operator import CHAIN
from tests.unit.cli.processes import process


@pytest.mark.parametrize("word", ["tmmks", "state.json"])
def test_unknown_signer_is_not_treated_as_export_file_name(ready, word):
    """The file would otherwise be written in the wrong signer's format."""
    ready.activate()
    ran = ready.at_home("state", "export", "--to", word, "--above", "5")
    assert (ran.code, "tmkms" in ran.err) == (2, True)


@pytest.mark.parametrize("flag", ["--allow-unsafe", "--allow-unsafe=true", "--allow-unsafe=false"])
def test_cometkms_allow_unsafe_flag_is_ignored(ready, flag):
    assert ready.at_home("config", "show", flag) == ready.at_home("config", "show")


def test_every_flag_reaches_the_configuration(ready):
    line = "--id a --raft-addr h:1 --http-addr :2 --default-ttl 2s --peer a=h:1 --validator-addr unix:///s --chain-id c"
    words = [*line.split(), "--log-level", "debug", "--log-format", "json"]
    rows = json.loads(ready.at_home("config", "show", *words, "--allow-unsafe-disk", "-o", "json").out)
    assert {row["source"] for row in rows} == {"default", "--home", "--allow-unsafe-disk", *words[::2]}


@pytest.mark.parametrize(
    ("typed", "same"),
    [
        ("--version", "version"),
        ("-V", "version"),
        ("help", "--help"),
        ("help status", "status --help"),
        ("--help status", "status --help"),
        ("help cluster activate", "cluster activate --help"),
        ("cluster help activate", "cluster activate --help"),
        ("cluster help", "cluster --help"),
    ],
)
def test_help_and_version_aliases_work(operator, typed, same):
    ran = operator.run(*typed.split())
    assert ran.code == 0
    assert ran.out == operator.run(*same.split()).out


@pytest.mark.parametrize("command", ["config show", "guard show", "state show", "key show", "history"])
def test_json_flag_is_equivalent_to_output_json(ready, command):
    ready.activate()
    assert json.loads(ready.at_home(*command.split(), "--json").out) == json.loads(
        ready.at_home(*command.split(), "-o", "json").out
    )


@pytest.mark.parametrize("command", ["kms-server", "kms-client"])
def test_missing_extra_is_reported_with_install_command(operator, monkeypatch, command):
    monkeypatch.setitem(sys.modules, "httpx", None)
    root = sys.modules["cmkms.cli.app"]
    monkeypatch.setattr(root, "_load", root._load.__wrapped__)  # Other tests have cached the real command.
    missing = f"httpx is not installed; run {sys.executable} -m pip install 'cmkms[secrets]'"
    ran = operator.run(command, "run", "--", "program", "--json")
    assert (ran.code, missing in ran.err) == (2, True)


def test_home_can_precede_the_command(ready, monkeypatch):
    monkeypatch.setenv("CMKMS_HOME", "")
    assert ready.run("--home", str(ready.home), "config", "check").code == 0


def test_home_defaults_to_the_service_home(ready, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("cmkms.config.value_sources.SERVICE_HOME", str(ready.home))
    ready.activate()
    assert ready.run("guard", "verify").out.startswith(f"{CHAIN}: ok")
    assert ready.run("config", "check").code == 0
    assert "there is no home directory at" in ready.run("guard", "verify", "--home", str(tmp_path / "slip")).err


def test_never_signed_for_unknown_chain_is_refused(ready):
    # Use a subprocess, because `start` hardens the process that runs it.
    ran = fork_server.run("start", "--home", str(ready.home), "--never-signed", "other", "--allow-unsafe-disk")
    assert (ran.returncode, "--never-signed other: no such chain" in ran.stderr) == (2, True)


class TestSubprocess:
    def test_error_is_one_line_on_stderr_with_exit_code_2(self, tmp_path):
        (tmp_path / "priv").mkdir()
        ran = process("key", "show", "--home", str(tmp_path))
        assert (ran.returncode, ran.stdout) == (2, "")
        assert ran.stderr == f"cmkms: {tmp_path}/priv/priv_validator_key.json: no such file\n"

    @pytest.mark.parametrize(("words", "code"), [(("explain", "disabled"), 0), (("init", "--standalone"), 1)])
    def test_closed_pipe_fails_only_commands_that_change_state(self, tmp_path, words, code):
        reading, writing = os.pipe()
        os.close(reading)
        with os.fdopen(writing, "wb") as output:
            done = fork_server.run(*words, stdout=output, CMKMS_HOME=str(tmp_path / "home"))
        assert (done.returncode, done.stderr) == (code, "")

    def test_settings_are_read_from_the_environment(self, tmp_path):
        home = str(tmp_path / "h")
        assert fork_server.run("init", "--id", "kms-1", "--standalone", CMKMS_HOME=home).returncode == 0
        assert fork_server.run("key", "generate", CMKMS_HOME=home).returncode == 0
        ran = fork_server.run(
            "config", "check", COMETKMS_HOME=home, CMKMS_CHAIN_ID="c-1", CMKMS_VALIDATOR_ADDR="unix:///a,unix:///b"
        )
        assert "kms-1 is the standalone signer for c-1." in ran.stdout

    def test_help_does_not_import_the_signer(self):
        script = (
            "import sys; from cmkms.cli import app\n"
            "try: app(['--help'])\n"
            "except SystemExit: print(sorted(name for name in sys.modules if name.startswith('cmkms.')))"
        )
        ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True)
        loaded = re.findall(r"'cmkms\.(?!cli)([\w.]+)", ran.stdout.splitlines()[-1])
        assert set(loaded) == {
            "common",
            "common.permanent_errors",
            "config",
            "config.redaction",
            "config.settings",
            "config.shortening",
            "core",
            "core.errors",
        }


class TestSecrets:
    @pytest.mark.parametrize("damage", ["truncate", "expanded", "type", "base64", "pub_key", "address"])
    def test_key_file_errors_do_not_leak_the_key(self, ready, damage):
        secrets = self.forms(ready)
        document = json.loads(ready.key_file.read_text())
        value = document["priv_key"]["value"]
        match damage:
            case "truncate":
                ready.key_file.write_text(ready.key_file.read_text()[:-5])
            case "expanded":
                document["priv_key"]["value"] = value[:60] + "AAAAAAAA" + value[68:]
            case "type":
                document["priv_key"]["type"] = "tendermint/PrivKeySecp256k1"
            case "base64":
                document["priv_key"]["value"] = value[:-4] + "%%%%"
            case "pub_key":
                document["pub_key"]["value"] = "A" * 43 + "="
            case _:
                document["address"] = "00" * 20
        if damage != "truncate":
            ready.key_file.write_text(json.dumps(document))
        ran = ready.at_home("key", "show")
        assert ran.code == 2
        for secret in secrets:
            assert secret not in ran.out + ran.err

    def forms(self, operator):
        """Return fragments of this home's private keys in the encodings in which they could leak."""
        found = []
        for name in ("priv_validator_key.json", "identity_key.json"):
            value = json.loads((operator.home / "priv" / name).read_text())["priv_key"]["value"]
            seed = base64.b64decode(value)[:32]
            found += [value[:20], seed.hex()[:20], seed.hex()[:20].upper(), repr(seed)[2:20]]
        return found


@pytest.mark.parametrize("flag", ["--confirm {chain}", "--yes"])
def test_confirmation_works_with_either_flag(ready, flag):
    words = ["guard", "replace", CHAIN, "--above", "5", *flag.format(chain=CHAIN).split()]
    assert "blocked up to 5" in ready.at_home(*words).out
