"""Plausibility checks for settings that are well-formed but probably not what the operator meant."""

import pytest

from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.config.writing import ChainTable, render_sample
from cmkms.core.errors import ConfigError


def load(**flags):
    given = {"home": "/nowhere", "id": "a", "peer": ("a=127.0.0.1:1",), "chain_id": "c"}
    return load_config(Flags(**given | {"validator_addr": ("unix:///run/node.sock",)} | flags), {})


class TestNodeAddress:
    @pytest.mark.parametrize("http_addr", ["127.0.0.1:8080", ":8080", "0.0.0.0:8080"])
    def test_replicas_own_http_addr_is_refused(self, http_addr):
        with pytest.raises(ConfigError, match="tcp://localhost:8080 is this replica's own http_addr"):
            load(http_addr=http_addr, validator_addr=("tcp://localhost:8080",))

    @pytest.mark.parametrize(("setting", "port"), [("http_addr", 8080), ("raft_addr", 1)])
    def test_replicas_own_port_is_ignored_with_a_warning_if_there_is_another_node(self, setting, port):
        peers = ("a=127.0.0.1:1", "b=127.0.0.1:2", "c=127.0.0.1:3")
        config = load(peer=peers, http_addr=":8080", validator_addr=(f"tcp://127.0.0.1:{port}", "unix:///n"))
        assert [*map(str, config.chains[0].validator_addrs)] == ["unix:///n"]
        (warning,) = config.warnings
        assert f"tcp://127.0.0.1:{port} is this replica's own {setting}" in str(warning)

    def test_two_spellings_of_the_replicas_own_port_are_refused(self):
        with pytest.raises(ConfigError, match="own http_addr"):
            load(http_addr=":8080", validator_addr=("tcp://localhost:8080", "tcp://127.0.0.1:8080"))

    def test_same_port_on_another_loopback_address_is_allowed(self):
        assert load(http_addr="127.0.0.1:8080", validator_addr=("tcp://127.0.0.2:8080",)).warnings == ()

    def test_same_port_on_another_host_is_allowed(self):
        assert load(http_addr=":8080", validator_addr=("tcp://10.0.0.20:8080",)).warnings == ()

    @pytest.mark.parametrize(
        ("addr", "why"),
        [("tcp://0.0.0.0:26659", ("refers to this host")), ("tcp://10.0.0.20:26657", "a node's default RPC port")],
    )
    def test_likely_mistake_gets_a_warning(self, addr, why):
        (warning,) = load(validator_addr=(addr,)).warnings
        assert why in str(warning)


class TestCelestia:
    """A Celestia validator cannot propose blocks unless it signs raw bytes."""

    @pytest.mark.parametrize("chain_id", ["celestia", "mocha-4", "arabica-11"])
    def test_new_home_enables_raw_bytes(self, tmp_path, chain_id):
        given = Flags(id="a", peer=("a=127.0.0.1:1",), chain_id=chain_id, validator_addr=("unix:///n",))
        tables = [ChainTable(name, (f"unix:///{name}",), f"priv/{name}/key.json") for name in (chain_id, "other-1")]
        for content in (render_sample(given), render_sample(Flags(id="a", peer=given.peer), tables)):
            (tmp_path / "config.toml").write_text(content)
            config = load_config(Flags(home=str(tmp_path)), {})
            assert ["compactBlock" in chain.raw_bytes for chain in config.chains] == [True, False][: len(config.chains)]
            assert config.warnings == ()

    def test_missing_raw_bytes_gets_a_warning(self):
        (warning,) = load(chain_id="celestia").warnings
        assert 'without raw_bytes = "celestia", this validator can vote but cannot propose' in str(warning)


class TestEncodingsAndQuotes:
    def test_file_saved_on_windows_is_read(self, tmp_path):
        lines = ['id = "a"', 'peer = "a=127.0.0.1:1"', 'chain_id = "c"', 'validator_addr = "TCP://n:26659/"']
        (tmp_path / "config.toml").write_bytes("\r\n".join([*lines, 'log_level = "INFO"']).encode("utf-8-sig"))
        config = load_config(Flags(home=str(tmp_path)), {})
        assert (config.log_level, str(config.chains[0].validator_addrs[0])) == ("info", "tcp://n:26659")

    @pytest.mark.parametrize("quoted", ['"c-1"', "'c-1'", '"c-1"\r', " c-1 "])
    def test_quotes_from_an_env_file_are_stripped(self, quoted):
        flags = Flags(home="/nowhere", id="a", peer=("a=127.0.0.1:1",), validator_addr=("unix:///n",))
        assert load_config(flags, {"CMKMS_CHAIN_ID": quoted}).chains[0].id == "c-1"
