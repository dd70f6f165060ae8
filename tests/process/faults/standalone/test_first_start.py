"""`cmkms start` in a home that has only a key, and in homes that must not be mistaken for one."""

import asyncio
import json
import shutil
import tomllib
from contextlib import ExitStack, closing

import pytest

from cmkms.config.home import Home
from cmkms.keys.file import write_key_file
from tests.support.standalone_replica import CHAIN, KEY, Replica, precommit, signs


def with_only_a_key(replica):
    shutil.rmtree(replica.home, ignore_errors=True)
    home = Home(replica.home)
    home.path.mkdir(0o755, parents=True)
    home.priv_dir.mkdir(0o755)
    write_key_file(home.default_key_file, KEY)
    return home


def settings(replica, **changes):
    return {
        "id": "node-1",
        "peer": f"node-1={replica.raft_addr}",
        "chain_id": CHAIN,
        "validator_addr": replica.chains[CHAIN][0],
        "http_addr": "127.0.0.1:0",
        "log_format": "json",
    } | changes


def flags(replica, **changes):
    return [f"--{name.replace('_', '-')}={value}" for name, value in settings(replica, **changes).items() if value]


def tree(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


async def refusal(replica, *words):
    """Return the output of a start that must fail without changing the home."""
    before = tree(replica.home)
    replica.spawn(*words)
    assert (await replica.ended(), tree(replica.home)) == (2, before)
    return replica.log


async def test_new_home_signs_only_after_activation_and_restarts_without_flags(replica, node):
    home = with_only_a_key(replica)
    await replica.start(*flags(replica))
    asking = asyncio.create_task(signs(node, precommit(1)))
    assert (await replica.guard_state(), asking.done()) == ("unborn", False)
    await replica.cmkms("cluster", "activate", "--never-signed", "--yes")
    assert await asking
    await replica.stop()
    await replica.start()
    assert (await replica.chain_status())["guard"]["height"] == 1

    await replica.stop()
    shutil.rmtree(home.data_dir)
    home.config_file.unlink()
    home.identity_file.unlink()
    assert "restore the file from your backup" in await refusal(replica, *flags(replica))


async def test_variables_and_the_unsafe_disk_flag_are_used_but_not_saved(replica):
    home = with_only_a_key(replica)
    replica.environment |= {f"COMETKMS_{name.upper()}": value for name, value in settings(replica).items()}
    await replica.start("--allow-unsafe-disk")
    assert tomllib.loads(home.config_file.read_text()) == {"id": "node-1"}


async def test_interrupted_write_and_go_cometkms_data_do_not_prevent_initialization(replica):
    home = with_only_a_key(replica)
    (home.data_dir / "node-1").mkdir(parents=True)
    (home.priv_dir / f".identity_key.json.{'0' * 16}.tmp").touch()
    await replica.start(*flags(replica))
    assert await replica.guard_state() == "unborn"


@pytest.mark.parametrize(
    "trace", ["config.toml", "data/@lock", "priv/peers/node-0.pin", "priv/priv_validator_state.json.imported-at-9"]
)
async def test_home_with_a_trace_of_earlier_use_is_not_initialized(replica, trace):
    path = with_only_a_key(replica).path / trace
    path.parent.mkdir(0o700, exist_ok=True)
    path.touch()
    assert "restore the file from your backup" in await refusal(replica, *flags(replica))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"peer": ""}, "peer is missing"),
        ({"default_ttl": "soon"}, "--default-ttl"),
        ({"peer": f"node-1=127.0.0.1:1#{KEY.pub_key.hex()}"}, "restore the file from your backup"),
        ({"never_signed": CHAIN}, "start without that flag"),
    ],
)
async def test_unsuitable_flags_leave_a_new_home_unchanged(replica, changes, reason):
    with_only_a_key(replica)
    assert reason in await refusal(replica, *flags(replica, **changes))


async def test_home_without_a_usable_key_is_not_initialized(replica):
    key_file = with_only_a_key(replica).default_key_file
    key_file.write_text("{}")
    assert key_file.name in await refusal(replica, *flags(replica))
    key_file.unlink()
    assert "mount its disk" in await refusal(replica, *flags(replica))


async def test_new_homes_form_a_cluster_whose_activation_lists_each_unused_state_file(replica, node, tmp_path):
    states = {
        "cometbft": {"height": "0", "round": 0, "step": 0},
        "tmkms": {"height": "0", "round": "0", "step": 0, "block_id": None},
        "none": None,
    }
    with ExitStack() as stack:
        members = {name: stack.enter_context(closing(Replica(tmp_path / name, replica.chains))) for name in states}
        peers = ",".join(f"{name}={member.raft_addr}" for name, member in members.items())
        for name, member in members.items():
            home = with_only_a_key(member)
            if states[name]:
                home.default_state_file.write_text(json.dumps(states[name]))
            await member.start(*flags(member, id=name, peer=peers))
        asking = asyncio.create_task(signs(node, precommit(1)))
        output = await members["none"].cmkms("cluster", "activate", "--never-signed", "--yes")
        assert await asking
    rows = dict(line.split(maxsplit=1) for line in output.splitlines())
    assert [rows[name] for name in states] == ["state file at height 0", "state file at height 0", "no state file"]
