"""Config reload planning: which chains are loaded, kept or dropped when `config.toml` changes."""

import dataclasses
from pathlib import Path

import pytest
from msgspec.structs import replace

from cmkms.config.home import Home
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import ChainConfig, LogLevel, OnOutage
from cmkms.config.syntax import parse_validator_addr
from cmkms.daemon.reload_plan import Running, plan_reload
from tests.unit.replica.isolated_replica import config_of


def chain(key_id, port):
    node = parse_validator_addr(f"tcp://127.0.0.1:{port}")
    key = KeyReference("file", f"/nowhere/{key_id}.json")
    return ChainConfig(key_id, (node,), key, Path(f"/nowhere/{key_id}/state.json"), OnOutage.HOLD)


def config(*chains, **settings):
    return dataclasses.replace(config_of(Home(Path("/nowhere")), *chains), **settings)


def running(*chains, **state):
    return Running(config(*chains), {one.id: one for one in chains}, **state)


A = chain("a-1", 1001)
B = chain("b-1", 1002)
C = chain("c-1", 1003)
NEW_B = replace(B, rpc=("http://127.0.0.1:1",))
ROTATED_A = replace(chain("a-1#2", 1001), is_rotated=True)


def test_unchanged_file_changes_nothing():
    plan = plan_reload(running(A, B), config(A, B))
    assert (plan.load, plan.drop, plan.unlisted, plan.needs_restart) == ((), set(), (), False)
    assert plan.in_effect([]) == config(A, B)


def test_only_new_and_changed_chains_are_loaded():
    assert plan_reload(running(A, B), config(A, NEW_B, C)).load == (NEW_B, C)


def test_chain_keeps_its_settings_until_the_new_ones_work():
    plan = plan_reload(running(A, B), config(A, NEW_B))
    assert (plan.in_effect([]).chains, plan.in_effect([NEW_B]).chains) == ((A, B), (A, NEW_B))


def test_chain_that_is_missing_from_the_file_is_still_served():
    plan = plan_reload(running(A, B), config(B))
    assert (plan.drop, plan.unlisted, plan.in_effect([]).chains) == (set(), ("a-1",), (A, B))


def test_chain_that_is_missing_from_a_settled_file_is_dropped_with_all_its_keys():
    plan = plan_reload(running(A, ROTATED_A, B), config(B), is_settled=True)
    assert (plan.drop, plan.unlisted, plan.in_effect([]).chains) == ({"a-1", "a-1#2"}, (), (B,))


def test_settled_file_with_an_error_drops_nothing():
    assert not plan_reload(running(A, B, C), config(A, faulty={"b-1": "a mistake"}), is_settled=True).drop


def test_settled_file_does_not_drop_a_rotated_key_of_a_listed_chain():
    assert not plan_reload(running(A, ROTATED_A), config(A), is_settled=True).drop


def test_removing_a_chain_drops_all_its_keys():
    plan = plan_reload(running(A, ROTATED_A, B, removed={"a-1"}), config(B))
    assert (plan.drop, plan.unlisted, plan.in_effect([]).chains) == ({"a-1", "a-1#2"}, (), (B,))


def test_retired_key_is_dropped_without_an_operator():
    assert plan_reload(running(A, ROTATED_A, ended={"a-1"}), config(ROTATED_A)).drop == {"a-1"}


def test_chain_with_a_config_error_keeps_its_settings():
    plan = plan_reload(running(A, B), config(A, faulty={"b-1": "a mistake"}))
    assert (plan.load, plan.config.faulty, plan.in_effect([]).chains) == ((), {"b-1": "a mistake"}, (A, B))


def test_new_chain_does_not_displace_one_that_is_still_served_at_its_node():
    fork = replace(C, validator_addrs=A.validator_addrs)
    plan = plan_reload(running(A), config(fork))
    assert (plan.load, plan.drop, plan.in_effect([]).chains) == ((fork,), set(), (A, fork))


def test_chain_that_could_not_be_opened_is_loaded_again():
    assert plan_reload(Running(config(A, B), {A.id: A}), config(A, B)).load == (B,)


@pytest.mark.parametrize(("stores", "load"), [({}, ()), ({"vault": {"address": "https://127.0.0.1"}}, (B,))])
def test_failing_key_is_loaded_again_only_with_new_store_settings(stores, load):
    assert plan_reload(running(A, B, failing={"b-1"}), config(A, B, key_stores=stores)).load == load


def test_other_settings_wait_for_a_restart_while_chains_do_not():
    plan = plan_reload(running(A), config(A, B, log_level=LogLevel.ERROR))
    assert (plan.needs_restart, plan.in_effect([B])) == (True, config(A, B))
