"""`cmkms cluster init`: generating a ready-to-copy home directory for each replica."""

import json

import pytest

from cmkms.config.home import Home
from cmkms.keys.file import generate_key, load_key_file, write_key_file
from cmkms.keys.identity import load_identity
from cmkms.keys.state_file import render_state
from cmkms.replica.home.startup_checks import check_own_pin
from tests.support.guard_records import OTHER_KEY, precommit, signed
from tests.support.operator import CHAIN, config_of
from tests.unit.cli.samples import tree

NODES = ("--replica", "a=10.0.0.10:9430", "--replica", "b=10.0.0.11:9430", "--replica", "c=10.0.0.12:9430")
SETTINGS = ("--chain-id", CHAIN, "--validator-addr", "tcp://10.0.0.20:26659")


@pytest.fixture
def out(tmp_path):
    return tmp_path / "set"


@pytest.fixture
def key_file(tmp_path):
    (tmp_path / "keys").mkdir(mode=0o700)
    path = tmp_path / "keys" / "priv_validator_key.json"
    write_key_file(path, generate_key())
    return path


def make(operator, out, *words, nodes=NODES):
    return operator.run("cluster", "init", *nodes, "--out", str(out), *words)


class TestGeneratedHomes:
    def test_homes_share_a_pinned_peer_list_and_have_no_guard(self, operator, out):
        assert make(operator, out, *SETTINGS).code == 0
        identities = [load_identity(out / name / "priv" / "identity_key.json") for name in "abc"]
        expected = [
            f"{name}=10.0.0.{10 + n}:9430#{identity.public_key.hex()}"
            for n, (name, identity) in enumerate(zip("abc", identities, strict=True))
        ]
        assert len({identity.seed for identity in identities}) == 3
        for name in "abc":
            assert list(tree(out / name)) == ["config.toml", "data", "priv", "priv/identity_key.json"]
            assert [str(peer) for peer in config_of(out / name).peers] == expected
            assert config_of(out / name).id == name
            assert config_of(out / name).warnings == ()
            check_own_pin(config_of(out / name))

    def test_key_is_copied_to_every_home(self, operator, out, key_file):
        ran = make(operator, out, *SETTINGS, "--key", str(key_file))
        address = load_key_file(key_file).address
        assert address in ran.out
        assert {load_key_file(config_of(out / name).chains[0].key.path).address for name in "abc"} == {address}

    def test_generated_key_has_the_requested_type(self, operator, out):
        assert make(operator, out, *SETTINGS, "--generate-key", "--type", "secp256k1").code == 0
        assert {load_key_file(config_of(out / name).chains[0].key.path).type_name for name in "abc"} == {"secp256k1"}

    def test_state_is_copied_to_every_home(self, operator, out, key_file, tmp_path):
        state = tmp_path / "state.json"
        state.write_text(json.dumps({"height": "100", "round": 0, "step": 3}))
        ran = make(operator, out, *SETTINGS, "--key", str(key_file), "--state", str(state))
        assert ran.code == 0
        for name in "abc":
            assert config_of(out / name).chains[0].state_file.read_bytes() == state.read_bytes()

    def test_replicas_with_key_shares_use_one_noise_identity(self, operator, out):
        node = "noise://12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq@10.0.0.20:26659"
        assert make(operator, out, "--chain-id", CHAIN, "--validator-addr", node, "--shares").code == 0
        assert len({Home(out / name).noise_key_file(CHAIN).read_bytes() for name in "abc"}) == 1


class TestOutput:
    def test_no_private_key_is_shown(self, operator, out):
        ran = make(operator, out, *SETTINGS, "--generate-key")
        for path in out.rglob("*_key.json"):
            secret = json.loads(path.read_text())["priv_key"]["value"]
            assert secret[:20] not in ran.out + ran.err

    def test_likely_mistakes_produce_warnings(self, operator, out):
        ran = make(operator, out, "--chain-id", CHAIN, "--validator-addr", "tcp://0.0.0.0:26659", nodes=NODES[:4])
        assert "2 replicas are less available than one" in ran.err
        assert "refers to this host" in ran.err


class TestRefusals:
    def refused(self, operator, out, *words, nodes=NODES):
        ran = make(operator, out, *words, nodes=nodes)
        assert (ran.code, ran.out) == (2, "")
        return ran.err

    def test_existing_home_is_not_changed(self, operator, out):
        (out / "b").mkdir(parents=True)
        (out / "b" / "mine").write_text("mine")
        assert f"already exists: {out}/b. Nothing was changed" in self.refused(operator, out, *SETTINGS)
        assert list(tree(out)) == ["b", "b/mine"]

    def test_unreachable_replica_address_is_refused(self, operator, out):
        nodes = ("--replica", "a=0.0.0.0:9430", *NODES[2:])
        assert "at which the other replicas can reach it" in self.refused(operator, out, *SETTINGS, nodes=nodes)

    def test_invalid_settings_are_refused(self, operator, out):
        twice = ("--validator-addr", "tcp://10.0.0.20:26659") * 2
        assert "lists tcp://10.0.0.20:26659 twice" in self.refused(operator, out, "--chain-id", "c-1", *twice)
        assert not out.exists()

    @pytest.mark.parametrize("place", ["aws-kms:alias/validator", "vault:secret/validator", "pkcs11:validator"])
    def test_key_in_a_store_is_refused(self, operator, out, place):
        assert place in self.refused(operator, out, *SETTINGS, "--key", place)
        assert not out.exists()

    def test_type_without_generate_key_is_refused(self, operator, out):
        assert "requires --generate-key" in self.refused(operator, out, *SETTINGS, "--shares", "--type", "secp256k1")

    def test_state_of_another_key_is_refused(self, operator, out, key_file, tmp_path):
        (tmp_path / "state.json").write_bytes(render_state(signed(precommit(7, chain=CHAIN), OTHER_KEY)))
        words = ("--key", str(key_file), "--state", str(tmp_path / "state.json"))
        assert "its signature was not made by this chain's key" in self.refused(operator, out, *SETTINGS, *words)
