"""`cmkms config check` and `config show`: validation errors, and the effective settings with their sources."""

import json
from shlex import quote

import pytest

from cmkms.keys.identity import load_identity
from tests.support.operator import CHAIN


def test_problems_are_listed_on_stderr(ready):
    ready.append('log_levl = "debug"\n"\\u001b[2J" = 1\n')
    ran = ready.at_home("config", "check", "--default-ttl", "x")
    assert (ran.code, ran.out) == (2, "")
    first, *rest = ran.err.splitlines()
    assert first == "cmkms: the configuration has 3 problems"
    assert [line[:4] for line in rest] == ["  - "] * 3
    assert "log_levl: unknown key; valid keys are" in ran.err
    assert "\\x1b[2J: unknown key" in ran.err


def test_home_of_another_replica_is_refused(ready):
    own = load_identity(ready.home / "priv" / "identity_key.json").public_key.hex()
    listed = f"node-0=127.0.0.1:9430,node-1=127.0.0.1:9431#{own}"
    ran = ready.at_home("config", "check", "--peer", listed)
    assert (ran.code, "this is node-1's identity key, but this replica is node-0" in ran.err) == (2, True)
    assert ready.at_home("config", "check", "--id", "node-1", "--peer", listed).code == 0


def test_configured_state_file_must_exist_until_activation(ready):
    ready.append('state = "~/data/state.json"\n')
    assert "~/data/state.json does not exist" in ready.refused("config", "check")
    ready.activate()
    assert ready.at_home("config", "check").code == 0


def test_values_are_shown_with_their_sources(ready, monkeypatch):
    monkeypatch.setenv("COMETKMS_HTTP_ADDR", ":9000")
    ran = ready.at_home("config", "show", "--log-level", "debug", "-o", "json")
    rows = {row["key"]: (row["value"], row["source"]) for row in json.loads(ran.out)}
    assert rows["log_level"] == ('"debug"', "--log-level")
    assert rows["http_addr"] == ('":9000"', "COMETKMS_HTTP_ADDR")
    assert rows["chain_id"] == (f'"{CHAIN}"', "config.toml")
    assert rows["default_ttl"] == ('"400ms"', "default")
    assert rows["home"] == (f'"{ready.home}"', "--home")


def test_config_check_detects_errors_that_would_prevent_startup(ready):
    ready.key_file.chmod(0o644)
    assert f"run: chmod 600 {quote(str(ready.key_file))}" in ready.at_home("config", "check").err
    ready.key_file.unlink()
    assert f"{ready.key_file}: no such file" in ready.at_home("config", "check").err
    (ready.home / "priv" / "identity_key.json").unlink()
    assert "identity_key.json: no such file" in ready.refused("config", "check")


@pytest.mark.parametrize("flags", [(), ("--json",)])
@pytest.mark.parametrize("chain", ['chain_id = "one-1"', '[[chain]]\nid = "one-1"'], ids=["top level", "table"])
def test_config_show_hides_the_credentials_in_rpc(ready, chain, flags):
    rpc = "https://user:hunter1@127.0.0.1:9/hunter2?key=hunter3"
    ready.config().home.config_file.write_text(
        f'id = "node-0"\npeer = ["node-0=127.0.0.1:9430"]\n{chain}\n'
        f'validator_addr = "tcp://127.0.0.1:1"\nrpc = "{rpc}"\n'
    )
    shown = ready.at_home("config", "show", *flags).out
    assert ("https://" in shown, "hunter" in shown) == (True, False)


@pytest.mark.parametrize("line", ['rpc = ""', "rpc = []", 'rpc = [""]', 'raw_bytes = ""'])
def test_empty_optional_list_means_none(ready, line):
    ready.prepend(line)
    (chain,) = ready.config().chains
    assert (chain.rpc, chain.raw_bytes) == ((), frozenset())


def test_deeply_dotted_key_is_refused_before_it_is_parsed(ready):
    ready.prepend("a" + ".a" * 30_000 + " = 1")
    assert "line 1 has a key with more than 32 dotted parts" in ready.refused("config", "check")
