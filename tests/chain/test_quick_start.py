"""The README's commands take a real validator to cmkms and back, from a node's local key and from tmkms."""

import json
import re
import shutil
import signal

import pytest

from tests.chain.first_machine import CHAIN, HALF, SECONDS, SOLE, TENTH, Machine, in_readme
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40, COMETBFT_1, TMKMS
from tests.support.ports import free_port
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]

PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40, COMETBFT_1, TMKMS)

_ALLOWED_MISSES = 3

either_signer = pytest.mark.parametrize("with_tmkms", [False, True], ids=["node", "tmkms"])
either_power = pytest.mark.parametrize("powers", [SOLE, HALF, TENTH], ids=["sole", "half", "tenth"])


@pytest.fixture
def make_machine(tmp_path, make_node, ended):
    return lambda powers, with_tmkms=False: Machine(tmp_path, make_node, ended, powers, with_tmkms=with_tmkms)


def allowed_misses(machine):
    return 0 if machine.is_needed else _ALLOWED_MISSES + machine.cost_of_restart


def assert_signing(machine):
    machine.wait_for_vote()
    # The blocks that a cutover has cost count as recent misses for a while.
    wait_until(lambda: machine.status().startswith("CAN SIGN"), SECONDS, "the status is green", machine.status)


@either_power
@either_signer
def test_validator_moves_to_cmkms_and_back(make_machine, powers, with_tmkms, figure):
    machine = make_machine(powers, with_tmkms)
    key = machine.key_file.read_bytes()
    before = machine.wait_for_vote()

    machine.set_up()
    wait_until(lambda: "has not taken over" in machine.status(), SECONDS)
    activation = machine.activate()
    machine.follow(activation)
    said = activation.finish()
    assert "allow-height" not in said
    first_vote, reported = map(int, re.search(r"done: block (\d+) .* Missed blocks: (\d+)", said).groups())
    assert not machine.missed(first_vote, first_vote)
    assert not machine.has_key
    assert_signing(machine)
    assert "nothing was changed" in machine.activate().finish()
    between = machine.wait_for_vote()
    there = machine.missed(before, between)
    assert len(there) == reported <= allowed_misses(machine)
    figure(f"there: {len(there)} missed blocks, of which the node's restart cost {machine.cost_of_restart}")

    machine.go_back()
    back = machine.missed(between, machine.wait_for_vote())
    assert len(back) <= allowed_misses(machine)
    assert machine.key_file.read_bytes() == key
    assert "exported to another signer" in machine.status()
    assert "already been exported" in machine.type(in_readme("cmkms state export")).finish(2)
    figure(f"back: {len(back)} missed blocks, of which the node's restart cost {machine.cost_of_restart}")


@either_power
@either_signer
def test_second_cutover_follows_the_way_back(make_machine, powers, with_tmkms):
    machine = make_machine(powers, with_tmkms)
    replica = machine.set_up()
    activation = machine.activate()
    machine.follow(activation)
    activation.finish()
    machine.go_back()
    machine.wait_for_vote()

    replica.end(signal.SIGTERM)
    shutil.rmtree(machine.home)
    machine.set_up()
    activation = machine.activate()
    machine.follow(activation)
    assert "done: block" in activation.finish()
    assert not machine.has_key
    assert_signing(machine)


@pytest.mark.parametrize("program", [COMETBFT_0_40, COMETBFT_1], ids=str)
def test_process_of_a_later_release_is_recognized(tmp_path, make_node, ended, program):
    machine = Machine(tmp_path, make_node, ended, SOLE, with_tmkms=False, program=program)
    machine.set_up()
    activation = machine.activate()  # This answers only one prompt, and an invisible node would take two.
    machine.follow(activation)
    assert "done: block" in activation.finish()
    machine.go_back()
    machine.wait_for_vote()


@either_signer
def test_way_back_works_after_the_old_key_file_was_erased(make_machine, with_tmkms):
    machine = make_machine(SOLE, with_tmkms)
    machine.set_up()
    activation = machine.activate()
    machine.follow(activation)
    activation.finish()
    advice = re.search(r"shred -u \S+", machine.type("cmkms key check").finish(2))[0]
    machine.type(advice).finish()
    machine.type("cmkms key check").finish()

    machine.go_back()

    machine.wait_for_vote()


def test_waiting_replica_does_not_displace_tmkms(make_machine):
    machine = make_machine(SOLE, with_tmkms=True)
    machine.set_up()
    for _ in range(2):
        machine.tmkms.stop()
        wait_until(lambda: "does not dial the node" in machine.status(), SECONDS)
        machine.tmkms.start()
        machine.wait_for_vote()
    assert "nothing was changed" in machine.activate(answer="n\n").finish(1)
    assert machine.has_key


@either_signer
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["ctrl-c", "kill"])
def test_interrupted_cutover_continues(make_machine, with_tmkms, number):
    machine = make_machine(TENTH, with_tmkms)
    machine.set_up()
    activation = machine.activate()
    activation.expect("stop tmkms|priv_validator_laddr")
    activation.end(number)

    activation = machine.activate()
    machine.follow(activation, until_caught_up=False)
    activation.expect("The old key is now")
    activation.end(number)
    if not with_tmkms:
        machine.node.kill_9()
        machine.node.start()

    assert "done: block" in machine.activate().finish()
    assert_signing(machine)


@pytest.mark.parametrize("order", ["switched-first", "stopped-first", "replica-last", "reset-after-key-moved"])
def test_sole_validator_resumes_in_any_order(make_machine, order):
    machine = make_machine(SOLE)
    laddr = re.search(r"node +(tcp://\S+)", machine.type(in_readme("cmkms init")).finish())[1]
    machine.node.stop()
    machine.point_node_at(laddr)
    if order == "replica-last":
        activation = machine.activate()
        activation.expect("no replica is running")
        machine.start_replica()
    else:
        machine.start_replica()
    if order == "stopped-first":
        activation = machine.activate()
        activation.expect("restart the node")
        assert machine.status().startswith("CANNOT SIGN")
    machine.node.start()
    if order in {"switched-first", "reset-after-key-moved"}:
        wait_until(machine.node.height, SECONDS)
        activation = machine.activate()
    if order == "reset-after-key-moved":
        activation.expect("The old key is now")
        activation.end()
        machine.node.kill_9()
        machine.key_file.unlink()  # Without even a dummy key, the node resets its state.
        machine.node.start()
        wait_until(lambda: json.loads(machine.state_file.read_text())["height"] == "0", SECONDS)
        activation = machine.activate()
    assert "done: block" in activation.finish()
    assert_signing(machine)


def test_accidental_start_without_the_signer_address_cannot_sign(make_machine):
    machine = make_machine(TENTH)
    machine.set_up()
    activation = machine.activate()
    machine.follow(activation)
    activation.finish()
    machine.point_node_at("")
    machine.stop_node()
    machine.start_node()
    assert machine.node.ask("status")["validator_info"]["address"] != machine.address


@pytest.mark.parametrize("has_rpc", [True, False], ids=["own-rpc", "no-rpc"])
@pytest.mark.parametrize("option", ["--from", "--above"])
def test_manual_activation_before_the_node_starts_signs_or_says_why_not(make_machine, has_rpc, option):
    machine = make_machine(SOLE)
    laddr = f"tcp://127.0.0.1:{free_port()}"
    settings = f"--validator-addr {laddr} --http-addr 127.0.0.1:{free_port()}"
    rpc = f"--rpc {machine.node.rpc}" if has_rpc else ""
    machine.type(f"cmkms import ~/.gaia --out homes --replica a=127.0.0.1:{free_port()} {settings} {rpc}").finish()
    (machine.directory / "homes" / "a").rename(machine.home)
    machine.start_replica()
    machine.node.stop()
    shutil.copy(machine.state_file, machine.directory / "copy.json")
    last = int(json.loads(machine.state_file.read_text())["height"])
    machine.key_file.unlink()
    machine.point_node_at(laddr)

    start = "copy.json" if option == "--from" else last
    said = machine.type(f"cmkms cluster activate {option} {start} --yes --confirm {CHAIN}").finish()
    assert "no node is connected" in said or "chain allow-height" in said
    assert not machine.status().startswith("CAN SIGN")
    assert "allow-height" not in machine.status() or not has_rpc
    machine.node.start()
    if option == "--above":
        assert "chain allow-height" in said or has_rpc

        def asks_for_confirmation():
            # Read the status only once, because it changes when the starting node's RPC first responds.
            status = machine.status()
            if "chain allow-height" not in status:
                return False
            assert not status.startswith("CAN SIGN")
            return True

        wait_until(asks_for_confirmation, SECONDS, "it asks", machine.status)
        machine.type(f"cmkms chain allow-height {CHAIN} {last + 1} --confirm {CHAIN}").finish()
    assert_signing(machine)
