"""A validator on a real Cosmos SDK chain moves to another node, or replaces a lost one, as OPERATING describes.

`ansible/test_manual.py` runs the same procedures with the installer and systemd.
"""

import shutil

import pytest

from cmkms.diagnosis.views.tables import without_node_ids
from judge.signer_cluster import HomeSetup
from tests.chain.node_move import PAGE, Move
from tests.support.binaries import MINID

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]
PROGRAMS = (MINID,)

EITHER_KEY = pytest.mark.parametrize(
    "home_setup", [HomeSetup.CLUSTER_INIT, HomeSetup.SHARES], ids=["whole key", "shares"]
)


@EITHER_KEY
@pytest.mark.exclusive  # On an overloaded host, votes come too late for their blocks.
def test_planned_move_misses_no_block(tmp_path, ended, home_setup, figure):
    move = Move(tmp_path, ended, home_setup)
    first = move.wait_for_votes(1)
    move.new_relay = move.install_relay(move.new)
    move.edit_replicas("OLD_ID")
    assert f"only {without_node_ids(move.old_address)} is voting, so keep it running" in move.status()

    move.point_at_relay()
    move.wait_for("the status shows both nodes voting", lambda: PAGE["2 nodes are voting"] in move.status())
    move.old.stop()
    move.old_relay.stop()
    move.edit_replicas("NEW_ID")
    move.wait_for_votes(5)
    move.check_settled()
    assert move.missed(first) == []
    figure(f"0 of {move.other.height() - first} blocks missed")


@EITHER_KEY
@pytest.mark.exclusive
def test_new_node_replaces_a_lost_one_that_later_returns(tmp_path, ended, home_setup, figure):
    move = Move(tmp_path, ended, home_setup)
    move.new.stop()  # It has to catch up after it is connected.
    move.lose_old_host()
    move.wait_for("the status shows the outage", lambda: move.status().startswith("MISSING BLOCKS"))

    move.new_relay = move.install_relay(move.new)
    move.edit_replicas("NEW_ID")
    connected_at = move.other.height()
    move.point_at_relay()
    first = move.wait_for_votes()
    figure(f"{len(move.missed(connected_at))} blocks missed after the new node's start")

    move.old_relay.start()
    move.old.start()
    move.wait_for("the old node gives up", lambda: "can't get pubkey" in move.old.log)
    move.check_settled()
    assert move.missed(first) == []


@EITHER_KEY
def test_new_node_at_the_same_address_resumes_a_chain_that_waits_for_it(tmp_path, ended, home_setup):
    move = Move(tmp_path, ended, home_setup, other_stake=1)
    move.lose_old_host()
    move.wait_for("the status shows the outage", lambda: not move.status().startswith("CAN SIGN"))

    shutil.rmtree(move.old_relay.home)
    move.new.laddr = move.old.laddr
    move.new_relay = move.start_relay(move.old_relay)
    move.edit_replicas("NEW_ID")
    move.point_at_relay()
    move.wait_for_votes()
    move.check_settled()
