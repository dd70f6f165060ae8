"""Loading the configuration, and validation errors that name the source, the key and the expected value."""

import re
import socket
from pathlib import Path

import pytest

from cmkms.config.home import Home
from cmkms.config.key_reference import KeyReference
from cmkms.config.load import load_config
from cmkms.config.model import (
    ChainConfig,
    HostPort,
    LogFormat,
    LogLevel,
    NodeConfig,
    OnOutage,
    Peer,
    Scheme,
    ValidatorAddress,
)
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError
from tests.support.config_samples import GOOD, TWO_CHAINS


def load(home, content, environ=None, **flags):
    (home / "config.toml").write_text(content)
    return load_config(Flags(home=str(home), **flags), environ or {})


def problems(home, content, environ=None, **flags):
    """Return the reported problems, with the home's path removed."""
    with pytest.raises(ConfigError) as caught:
        load(home, content, environ, **flags)
    first, *rest = str(caught.value).replace(f"{home}/", "").splitlines()
    if not rest:
        return [first]
    assert first == f"the configuration has {len(rest)} problems"
    return [line.removeprefix("  - ") for line in rest]


def problem(home, content, environ=None, **flags):
    (only,) = problems(home, content, environ, **flags)
    return only


def pin(number):
    return f"{number:02x}" * 32


def peers(count):
    """Return a peer list of `count` members, in which node-0 matches `GOOD`."""
    return tuple(f"node-{n}=10.0.0.{10 + n}:9430#{pin(n + 1)}" for n in range(count))


class TestValidConfiguration:
    def test_all_values_are_loaded(self, tmp_path):
        node = ValidatorAddress(Scheme.TCP, "10.0.0.20", 26659)
        priv = tmp_path / "priv"
        key = KeyReference("file", str(priv / "priv_validator_key.json"))
        chain = ChainConfig("testnet-1", (node,), key, priv / "priv_validator_state.json", OnOutage.HOLD)
        own = HostPort("10.0.0.10", 9430)
        page = HostPort("127.0.0.1", 8080)
        alone = (Peer("node-0", own),)
        more = {"log_level": LogLevel.INFO, "log_format": LogFormat.AUTO, "allow_unsafe_disk": False}
        expected = NodeConfig(Home(tmp_path), "node-0", own, page, 0.4, alone, (chain,), **more, peer_setting=alone)
        assert load(tmp_path, GOOD) == expected

    def test_several_chains_are_loaded_from_tables(self, tmp_path):
        one, two = load(tmp_path, TWO_CHAINS).chains
        assert (one.id, two.id) == ("one", "two")
        assert [str(addr) for addr in one.validator_addrs] == ["tcp://10.0.0.20:26659", "unix:///run/one.sock"]
        priv = tmp_path / "priv"
        assert (one.key.path, one.state_file) == (priv / "one/key.json", priv / "one/priv_validator_state.json")
        assert (two.key.path, two.state_file) == (Path("/etc/keys/two.json"), priv / "two.json")
        assert two.on_outage is OnOutage.REFUSE

    def test_two_chains_can_share_a_key(self, tmp_path):
        content = TWO_CHAINS.replace("/etc/keys/two.json", "priv/one/key.json")
        one, two = load(tmp_path, content).chains
        assert one.key == two.key


class TestMalformedValues:
    @pytest.mark.parametrize(
        ("key", "value", "expected"),
        [
            ("id", '"no de"', '"no de": expected 1 to 32 letters'),
            ("id", "7", "expected a quoted string"),
            ("id", "[]", "expected a quoted string"),
            ("raft_addr", '"x"', '"x": expected "host:port"'),
            ("http_addr", "8080", "expected a quoted string"),
            ("http_addr", '"8080"', '"8080": expected "host:port"'),
            ("default_ttl", "400", 'expected a duration with a unit, such as "400ms" or "400s"'),
            ("default_ttl", "true", "expected a number of seconds or a quoted duration"),
            ("default_ttl", '"4x"', '"4x": expected a number of seconds or a duration, such as "400ms"'),
            ("peer", "[1]", "expected a string or an array of strings"),
            ("peer", "{a = 1}", "expected a string or an array of strings"),
            ("peer", '["x"]', '"x": expected "id=host:port"'),
            ("chain_id", '""', '"": expected the chain_id from the genesis file'),
            ("validator_addr", '["noise://h:1"]', '"noise://h:1": expected "noise://ID@host:port"'),
            ("validator_addr", "true", "expected a string or an array of strings"),
            ("log_level", '"loud"', '"loud": expected "debug", "info", "warning", "error" or "none"'),
            ("log_format", '"xml"', '"xml": expected "auto", "console", "json" or "plain"'),
            ("allow_unsafe_disk", "1", "expected true or false, without quotes"),
            ("key", '""', '"": expected an absolute path'),
            ("state", "2024-01-01", "expected a quoted string"),
            ("on_outage", '"wait"', '"wait": expected "hold" or "refuse"'),
        ],
    )
    def test_errors_name_the_key_and_what_was_expected(self, tmp_path, key, value, expected):
        content = re.sub(rf"(?m)^{key} = .*$", "", GOOD) + f"\n{key} = {value}\n"
        found = problems(tmp_path, content)
        assert any(line.startswith(f"config.toml: {key}: ") and expected in line for line in found), found


class TestUnknownKeys:
    @pytest.mark.parametrize("key", ["validator_adr", "Raft_Addr", "chains", "never_signed", "home"])
    def test_unknown_key_is_refused(self, tmp_path, key):
        assert problem(tmp_path, f"{GOOD}\n{key} = 1\n").startswith(f"config.toml: {key}: unknown key; valid keys are")


class TestFileSyntax:
    def test_invalid_toml_is_reported_with_its_line(self, tmp_path):
        found = problem(tmp_path, "id = 'node-0\x01'\n")
        assert re.fullmatch(r"config\.toml: invalid TOML: .*\(at line 1, column \d+\)", found)


class TestMissingValues:
    def test_errors_suggest_the_setting_and_the_flag(self, tmp_path, monkeypatch):
        monkeypatch.setattr(socket, "gethostname", lambda: "host-7")
        found = problems(tmp_path, "")
        assert found == [
            (
                'peer is missing. List every replica as "id=host:port" under peer in config.toml, or pass each with '
                "--peer, using the same list on every replica. A standalone replica lists only itself"
            ),
            'chain_id is missing; add chain_id = "CHAIN" to config.toml, or pass --chain-id CHAIN (such as testnet-1)',
            (
                'validator_addr is missing; add validator_addr = ["ADDR"] to config.toml, '
                "or pass --validator-addr ADDR (such as tcp://10.0.0.20:9440)"
            ),
        ]


class TestPeers:
    def test_peer_list_has_no_default(self, tmp_path):
        content = GOOD.replace('peer = ["node-0=10.0.0.10:9430"]', "")
        assert "peer is missing" in problem(tmp_path, content)

    def test_peer_list_without_this_replica_is_refused(self, tmp_path):
        found = problem(tmp_path, GOOD, peer=peers(3)[1:])
        assert found == (
            "--peer: lists node-1, node-2, but not this replica (node-0); it must list every member, including this one"
        )

    def test_duplicate_fingerprint_is_refused(self, tmp_path):
        listed = (*peers(2), f"node-2=10.0.0.12:9430#{pin(1).upper()}")
        found = problem(tmp_path, GOOD, peer=listed)
        assert found.startswith(f"--peer: node-0 and node-2 have the same fingerprint, {pin(1)}, but each replica")
        assert "`cmkms identity show`" in found


class TestChains:
    def test_chain_flag_cannot_be_combined_with_tables(self, tmp_path):
        assert problem(tmp_path, TWO_CHAINS, chain_id="c").startswith(
            "--chain-id: cannot be combined with the [[chain]]"
        )

    def test_error_in_a_table_names_its_chain(self, tmp_path):
        found = problem(tmp_path, TWO_CHAINS.replace('on_outage = "refuse"', 'on_outage = "wait"'))
        assert found.startswith("config.toml, chain two: on_outage")

    def test_duplicate_chain_table_is_refused(self, tmp_path):
        found = problem(tmp_path, TWO_CHAINS.replace('id = "two"', 'id = "one"'))
        assert found == 'chain "one" has two [[chain]] tables; expected one per chain'

    def test_two_chains_that_disagree_about_a_node_are_refused(self, tmp_path):
        pinned = f"tcp://{'ab' * 20}@10.0.0.20:26659"
        found = problem(tmp_path, TWO_CHAINS.replace("tcp://10.0.0.30:26659", pinned))
        assert found == (
            f'chains "one" and "two" share the validator {pinned}; if one is a hard fork of the other, write it as '
            "tcp://10.0.0.20:26659 for both"
        )
