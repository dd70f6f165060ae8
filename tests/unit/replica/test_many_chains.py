"""Loading a configuration and creating its guards takes time proportional to the number of chains."""

import pytest

from cmkms.config.home import Home
from cmkms.config.load import load_config, load_running_config
from cmkms.config.value_sources import Flags
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.expected_guard import GuardRefusedError
from cmkms.keys.guard_files import GuardFiles
from cmkms.replica.daemon.reload_plan import Running, plan_reload
from cmkms.replica.home.guard_index import GuardIndex
from tests.calls import count_calls
from tests.guards import open_offline
from tests.unit.signing.messages import KEY

ALONE = ["a=127.0.0.1:1"]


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
    with pytest.raises(GuardRefusedError, match=f"{second} has the key of {first}"):
        create_guard(tmp_path, second, index)


def test_guard_that_was_moved_aside_still_blocks_a_second_name(tmp_path):
    index = GuardIndex()
    files = create_guard(tmp_path, "net", index)
    create_guard(tmp_path, "other", index)
    files.path.parent.rename(files.home.data_dir / "old")
    with pytest.raises(GuardRefusedError, match="net#2 has the key of net"):
        create_guard(tmp_path, "net#2", index)
