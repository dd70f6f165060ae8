"""`cmkms cluster retry-activation`, called by its alias `birth`: showing progress and restarting activation."""

import pytest

from cmkms.config.home import Home
from cmkms.core.guard.disk_operations import Disk
from tests.support.guard_homes import UNBORN, kind_of, open_offline
from tests.support.operator import CHAIN


@pytest.fixture
def begun(operator):
    """The operator of one of three replicas, whose first start has created an unbound guard."""
    peers = [f"--peer=node-{number}=127.0.0.1:943{number}" for number in range(3)]
    assert operator.init("--id", "node-0", *peers).code == 0
    assert operator.at_home("key", "generate").code == 0
    opened = open_offline(operator.loaded().files, Disk())
    assert kind_of(opened) == UNBORN
    opened.close()
    return operator


def guard_file(operator):
    return Home(operator.home).guard_file(CHAIN)


def test_restart_sets_the_old_guard_aside(begun):
    ran = begun.at_home("cluster", "retry-activation", "--restart", typed=f"{CHAIN}\n")
    assert ran.code == 0
    assert "moved the guard to guard.restarted-at-" in ran.out
    assert "every other replica" in ran.err
    assert not guard_file(begun).exists()
    assert [path for path in guard_file(begun).parent.iterdir() if path.name.startswith("guard.restarted-at-")]


def test_chain_id_can_be_confirmed_with_an_option(begun):
    assert begun.at_home("cluster", "retry-activation", CHAIN, "--restart", "--confirm", CHAIN).code == 0


def test_nothing_is_changed_without_confirmation(begun):
    assert "nothing was changed" in begun.refused("cluster", "retry-activation", "--restart", typed="yes\n")
    assert guard_file(begun).exists()


def test_non_interactive_run_suggests_confirm_option(begun):
    ran = begun.at_home("cluster", "retry-activation", "--restart")
    assert ran.code == 1
    assert ran.err.splitlines()[-1] == "nothing was changed; to run this non-interactively, pass --confirm testnet-1"
    assert guard_file(begun).exists()


def test_without_restart_only_shows_the_guard(begun):
    ran = begun.at_home("cluster", "retry-activation")
    assert ran.code == 0
    assert ran.out.startswith(f"{CHAIN}: unbound\n{CHAIN}: not activated yet; permanently stop the old signer")
    assert guard_file(begun).exists()


def test_active_guard_is_refused(ready):
    ready.activate()
    assert "never start over" in ready.refused("cluster", "retry-activation", "--restart", "--confirm", CHAIN)
    assert guard_file(ready).exists()
