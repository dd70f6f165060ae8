"""`cmkms init`: creating a home directory without generating a key or overwriting anything."""

from pathlib import Path

import pytest

from cmkms.config.home import Home
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.signing.shares.store import KeyMarker, read_key_marker, write_key_marker
from tests.support.operator import CHAIN
from tests.support.votes import KEY
from tests.unit.cli.samples import tree


def test_new_home_has_no_key_and_is_private(operator):
    assert operator.init().code == 0
    assert list(tree(operator.home)) == ["config.toml", "data", "priv", "priv/identity_key.json"]
    for path in (operator.home, *operator.home.rglob("*")):
        assert path.stat().st_mode & 0o777 == (0o700 if path.is_dir() else 0o600)


def test_second_init_changes_nothing(operator):
    operator.init()
    before = tree(operator.home)
    ran = operator.init("--id", "other")
    assert ran.code == 2
    assert "is already a home directory. Nothing was changed" in ran.err
    assert tree(operator.home) == before


def test_home_path_that_is_a_file_is_refused(operator):
    operator.home.write_text("mine")
    assert f"{operator.home} exists but is not a directory" in operator.init("--standalone").failed


def test_interrupted_init_can_be_repeated(operator):
    operator.init()
    identity = (operator.home / "priv" / "identity_key.json").read_bytes()
    operator.config_file.unlink()
    assert operator.init().code == 0
    assert (operator.home / "priv" / "identity_key.json").read_bytes() == identity


def test_malformed_values_are_refused_before_anything_is_created(operator):
    ran = operator.init("--id", "no de", "--raft-addr", "1")
    assert ran.code == 2
    assert "the configuration has 2 problems" in ran.err
    assert not operator.home.exists()


class TestMissingPeerList:
    """Standalone is never the default, since three homes that each assumed it would be three signers of one key."""

    @pytest.mark.parametrize("command", [("start", "--never-signed", CHAIN), ("config", "check"), ("guard", "show")])
    def test_home_without_peer_list_does_not_start(self, operator, command):
        operator.init()
        operator.at_home("key", "generate")
        ran = operator.at_home(*command)
        file = operator.config_file
        assert (ran.code, ran.out, ran.err.count("\n")) == (2, "", 1)
        message = ran.err.replace('\\"', '"')  # `start` logs the error as JSON
        assert "peer is missing" in message
        assert f'as "id=host:port" under peer in {file}, or pass each with --peer' in message
        assert not list((operator.home / "data").iterdir())


class TestStandalone:
    @pytest.mark.parametrize(
        ("more", "listed"),
        [
            ([], "node-0=127.0.0.1:9430"),
            (["--id", "kms-a", "--raft-addr", "10.0.0.10:9431"], "kms-a=10.0.0.10:9431"),
            (["--raft-addr", ":9430"], "node-0=127.0.0.1:9430"),
            (["--raft-addr", "127.0.0.1:0"], "node-0=127.0.0.1:9430"),
            (["--peer", "node-0=10.0.0.10:9430"], "node-0=10.0.0.10:9430"),
        ],
    )
    def test_peer_list_contains_only_this_replica(self, operator, more, listed):
        ran = operator.init("--standalone", *more)
        assert (ran.code, "the home directory for a standalone replica" in ran.out) == (0, True)
        assert [str(peer) for peer in operator.config().peers] == [listed]


class TestClusterMember:
    def test_peer_list_with_fingerprints_is_valid(self, operator):
        listed = f"a=10.0.0.10:9430#{'01' * 32},b=10.0.0.11:9430,c=10.0.0.12:9430#{'03' * 32}"
        assert operator.init("--id", "b", "--peer", listed, "--raft-addr", ":9430").code == 0
        config = operator.config()
        assert (len(config.peers), str(config.raft_addr), config.warnings) == (3, ":9430", ())

    def test_wrong_fingerprint_for_this_replica_is_refused(self, operator):
        ran = operator.init("--id", "b", "--peer", f"a=10.0.0.10:9430,b=10.0.0.11:9430#{'ab' * 32}")
        assert f"peer lists the fingerprint {'ab' * 32} for b, but this home's identity key has" in ran.refused
        assert not operator.config_file.exists()


GOLDEN = Path(__file__).parents[2] / "data" / "signers" / "cometkms" / "node-1"


class TestGoCometKMSHome:
    @pytest.fixture
    def theirs(self, operator):
        home = operator.home
        (home / "priv").mkdir(parents=True)
        (home / "data" / "n1").mkdir(parents=True)
        for name in ("config.toml", "priv/priv_validator_key.json", "priv/priv_validator_state.json"):
            (home / name).write_bytes((GOLDEN / name).read_bytes())
            (home / name).chmod(0o600)
        return home

    def test_only_the_identity_key_is_added(self, operator, theirs):
        before = tree(theirs)
        ran = operator.at_home("init")
        assert (ran.code, "added priv/identity_key.json. Nothing else was changed" in ran.out) == (0, True)
        after = tree(theirs)
        assert after.pop("priv/identity_key.json")
        assert after == before
        assert operator.at_home("config", "check").code == 0
        assert "nothing is missing" in operator.at_home("init").out

    @pytest.mark.usefixtures("theirs")
    def test_cometkms_allow_unsafe_does_not_enable_allow_unsafe_disk(self, operator):
        operator.edit("allow_unsafe = false", "allow_unsafe = true")
        assert operator.at_home("init").code == 0
        assert not operator.config(CMKMS_ALLOW_UNSAFE="true", COMETKMS_ALLOW_UNSAFE="true").allow_unsafe_disk


class TestKeyShares:
    WORDS = ("--shares", "--public-key", KEY.pub_key.hex())

    def test_home_is_not_prepared_to_generate_a_key_without_a_backup(self, operator):
        assert "--shares requires --public-key" in operator.init("--shares").refused
        assert not operator.home.exists()

    def test_public_key_can_be_added_later_but_not_changed(self, operator):
        operator.init()
        write_key_marker(Home(operator.home), CHAIN, KeyMarker())  # `cluster init --shares` leaves the key open.
        again = ("init", "--chain-id", CHAIN)
        assert operator.at_home(*again, *self.WORDS).code == 0
        assert read_key_marker(Home(operator.home), CHAIN).key == KEY.pub_key
        other = Ed25519Key(bytes(32)).pub_key.hex()
        assert "has a share of a different key" in operator.at_home(*again, "--shares", "--public-key", other).err

    def test_malformed_public_key_is_refused(self, operator):
        assert "expected the validator's public key" in operator.init("--shares", "--public-key", "ab").err

    def test_home_that_was_created_without_shares_can_still_join_with_one(self, operator):
        operator.init()
        assert "chain typo-1 is not in" in operator.at_home("init", "--chain-id", "typo-1", *self.WORDS).refused
        for _ in range(2):
            assert operator.at_home("init", "--chain-id", CHAIN, *self.WORDS).code == 0
        assert [marker.name for marker in operator.home.rglob("*.shares")] == [f"{CHAIN}.shares"]
        assert read_key_marker(Home(operator.home), CHAIN).key == KEY.pub_key

    def test_member_keeps_its_whole_key(self, ready):
        marker = Home(ready.home).activation_marker(CHAIN)
        marker.parent.mkdir(mode=0o700, exist_ok=True)
        marker.touch()
        assert "a member with a whole key" in ready.at_home("init", "--chain-id", CHAIN, *self.WORDS).refused
        assert read_key_marker(Home(ready.home), CHAIN) is None


def test_files_in_the_working_directory_are_ignored(operator, tmp_path, monkeypatch):
    (tmp_path / "priv").mkdir()
    (tmp_path / "priv" / "keys.json").write_text("not ours")
    monkeypatch.chdir(tmp_path)
    chain = ("--chain-id", "test-1", "--validator-addr", "tcp://127.0.0.1:26659")
    ran = operator.run("init", "--standalone", *chain, "--home", str(tmp_path / "home"))
    assert (ran.code, ran.err) == (0, "")
