"""Scaling to many chains: cost grows linearly, and a cluster enforces its key limit."""

import pytest

from cmkms.cluster.peers.messages import MAX_GUARDS
from cmkms.cluster.replicated_state import MAX_CHAINS
from cmkms.config.home import Home
from cmkms.config.load import load_config, load_running_config, resolve_config, save_peer_list
from cmkms.config.model import MAX_CLUSTER_KEYS
from cmkms.config.rotation import RotatedKey, write_rotated_key
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError
from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.disk_operations import Disk
from cmkms.keys.guard_files import GuardFiles
from cmkms.replica.daemon.reload_plan import Running, plan_reload
from cmkms.replica.home.guard_index import GuardIndex
from tests.support.call_counts import count_calls
from tests.support.guard_homes import open_offline
from tests.support.votes import CHAIN, KEY
from tests.unit.replica.homes import activated_home

ALONE = ["a=127.0.0.1:1"]
CLUSTER = [*ALONE, "b=127.0.0.1:2", "c=127.0.0.1:3"]


def config_text(numbers, peers=ALONE):
    tables = (f'[[chain]]\nid = "c-{n}"\nvalidator_addr = "unix:///run/{n}"\nkey = "{n}/key"\n' for n in numbers)
    return f'id = "a"\npeer = {peers}\n{"".join(tables)}'


def running_config(home, numbers, peers=ALONE):
    return load_running_config(Flags(home=str(home)), {}, config_text(numbers, peers))


def serving(config):
    return Running(config, {chain.id: chain for chain in config.chains})


def create_guard(home, key_id, index):
    Home(home).data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    files = GuardFiles(Home(home), key_id, "a", bytes(32), KEY.type_name, KEY.pub_key, home / "state", ("a",))
    open_offline(files, Disk(), index=index).close()
    return files


def check(home, count):
    home.mkdir(mode=0o700)
    (home / "config.toml").write_text(config_text(range(count)))
    config = load_config(Flags(home=str(home)), {})
    for chain in config.chain_ids:
        assert config.keys_of(chain)


def reload(home, count):
    plan_reload(serving(running_config(home, range(count))), running_config(home, range(count + 1)))


def create_guards(home, count):
    index = GuardIndex()
    for number in range(count):
        create_guard(home, f"c-{number}", index)


@pytest.mark.parametrize("work", [check, reload, create_guards])
def test_cost_per_chain_does_not_grow_with_the_number_of_chains(tmp_path, work):
    few = count_calls(lambda: work(tmp_path / "few", 10))
    many = count_calls(lambda: work(tmp_path / "many", 60))
    assert many / 60 < 1.05 * few / 10


@pytest.mark.parametrize("guards_between", [0, 2])
@pytest.mark.parametrize(("first", "second"), [("net", "net#2"), ("net#2", "net"), ("net#2", "net#3")])
def test_key_is_refused_under_a_second_name(tmp_path, first, second, guards_between):
    index = GuardIndex()
    for key_id in ("other", first, *(f"c-{number}" for number in range(guards_between))):
        create_guard(tmp_path, key_id, index)
    with pytest.raises(GuardRefusedError, match=f"{second} uses the same key as {first}"):
        create_guard(tmp_path, second, index)


def test_guard_that_was_moved_aside_still_blocks_a_second_name(tmp_path):
    index = GuardIndex()
    files = create_guard(tmp_path, "net", index)
    create_guard(tmp_path, "other", index)
    files.path.parent.rename(files.home.data_dir / "old")
    with pytest.raises(GuardRefusedError, match="net#2 uses the same key as net"):
        create_guard(tmp_path, "net#2", index)


def test_key_limit_matches_the_peer_protocol():
    assert MAX_CLUSTER_KEYS == MAX_GUARDS == MAX_CHAINS


def test_check_counts_rotated_keys_toward_the_cluster_limit(tmp_path):
    flags, text = Flags(home=str(tmp_path)), config_text(range(256), CLUSTER)
    resolve_config(flags, {}, text)
    Home(tmp_path).priv_dir.mkdir(mode=0o700)
    write_rotated_key(Home(tmp_path), "c-0#2", RotatedKey(key="next.json"))
    with pytest.raises(ConfigError, match=r"257 consensus keys are configured, but .* at most 256 keys"):
        resolve_config(flags, {}, text)


def test_start_serves_the_first_keys_and_reports_the_excess(tmp_path):
    config = running_config(tmp_path, range(258), CLUSTER)
    assert (len(config.chains), list(config.faulty)) == (256, ["c-256", "c-257"])
    assert "at most 256 keys" in config.faulty["c-256"]


@pytest.mark.parametrize("listed", [range(257), [256, *range(256)], range(1, 257)], ids=["last", "first", "unlisted"])
def test_reload_never_opens_a_key_beyond_the_limit(tmp_path, listed):
    old = serving(running_config(tmp_path, range(256), CLUSTER))
    plan = plan_reload(old, running_config(tmp_path, listed, CLUSTER))
    assert (plan.load, plan.drop) == ((), frozenset())
    assert "at most 256 keys" in plan.config.faulty["c-256"]


def test_standalone_replica_may_exceed_the_limit_but_cannot_get_peers(tmp_path):
    config = running_config(tmp_path, range(257))
    assert (len(config.chains), config.faulty) == (257, {})
    with pytest.raises(ConfigError, match="at most 256 keys"):
        save_peer_list(config, CLUSTER)
    assert not config.home.saved_peers_file.exists()


def test_keys_of_a_chain_follow_its_removal_and_return(tmp_path):
    replica = activated_home(tmp_path).start().replica
    (chain,) = replica.keys_of(CHAIN)
    replica.remove_chain(CHAIN)
    assert replica.keys_of(CHAIN) == []
    added = replica.add_chain(chain.loaded)
    assert replica.keys_of(CHAIN) == [added]
