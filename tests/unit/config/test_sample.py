"""The configuration file that `init` generates: it is valid TOML and round-trips the given values."""

import tomllib
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags, toml_string
from cmkms.config.writing import render_sample
from tests.support.strategies import characters

REPOSITORY = Path(__file__).parents[3]

# The flags behind configs/config.toml: a cluster member whose peer list has not been filled in yet.
SHOWN = Flags(
    raft_addr="10.0.0.10:9430",
    chain_id="testnet-1",
    validator_addr=("tcp://10.0.0.20:9440",),
    rpc=("http://10.0.0.30:26657", "http://10.0.0.31:26657"),
)


def test_sample_in_repository_matches_generated_file():
    assert (REPOSITORY / "configs" / "config.toml").read_text() == render_sample(SHOWN)


def test_all_given_values_are_written(tmp_path):
    chain = {"chain_id": 'c"\\d', "validator_addr": ("tcp://h:3", "unix:///s")}
    more = {"default_ttl": "1s", "log_level": "debug", "log_format": "json", "allow_unsafe_disk": True}
    given_flags = Flags(id="a", raft_addr="h:1", peer=("a=h:1",), http_addr=":2", **chain, **more)
    (tmp_path / "config.toml").write_text(render_sample(given_flags))
    config = load_config(Flags(home=str(tmp_path)), {})
    assert (config.id, str(config.raft_addr), str(config.http_addr)) == ("a", "h:1", ":2")
    assert (config.default_ttl_seconds, config.log_level, config.log_format) == (1, "debug", "json")
    assert config.allow_unsafe_disk
    assert (config.chains[0].id, len(config.chains[0].validator_addrs)) == ('c"\\d', 2)


@given(st.text(characters))
def test_any_text_is_written_as_valid_toml(text):
    assert tomllib.loads(f"key = {toml_string(text)}") == {"key": text}


def test_each_peer_is_written_on_its_own_line(tmp_path):
    peers = tuple(f"n{n}=10.0.0.1{n}:9430#{n:064x}" for n in range(3))
    text = render_sample(Flags(id="n1", peer=peers, chain_id="c", validator_addr=("unix:///s",)))
    assert "peer = [\n" + "".join(f'    "{peer}",\n' for peer in peers) + "]\n" in text
    (tmp_path / "config.toml").write_text(text)
    config = load_config(Flags(home=str(tmp_path)), {})
    assert [str(peer) for peer in config.peers] == list(peers)
    assert str(config.raft_addr) == "10.0.0.11:9430"
