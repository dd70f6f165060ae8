"""A validator runs two real nodes. On the SDK chain, their vote extensions differ. `outages.py` has more faults."""

import json
import signal

import pytest

from judge.signer_cluster import HomeSetup
from judge.signer_process import run_cmkms
from tests.chain.commits import Flag
from tests.chain.node_move import Move
from tests.chain.two_nodes import TwoNodes
from tests.support.binaries import COMETBFT_0_38, MINID
from tests.support.replica_processes import events

pytestmark = [pytest.mark.realnode, pytest.mark.exclusive, pytest.mark.timeout(400)]
PROGRAMS = (COMETBFT_0_38, MINID)

REDUNDANT = "2 nodes are voting, so one node can fail"


@pytest.fixture(params=[HomeSetup.CLUSTER_INIT, HomeSetup.SHARES], ids=["whole key", "shares"])
def site(request, tmp_path, ended):
    site = Move(tmp_path, ended, request.param, has_extensions=True)
    site.new_relay = site.install_relay(site.new)
    site.edit_replicas("OLD_ID")
    site.point_at_relay()
    wait_for_both(site)
    return site


def wait_for_both(site):
    site.wait_for("both nodes are voting", lambda: REDUNDANT in site.status())


def logged_warnings(site):
    logged = [event for member in site.cluster.members for event in events(site.cluster.replica(member))]
    for relay in (site.old_relay, site.new_relay):
        logged += map(json.loads, relay.process.log.read_text().splitlines())
    return {json.dumps(event) for event in logged if event["level"] != "info"}


def test_nodes_run_quietly_and_miss_no_block_through_a_rotation_and_the_loss_of_a_host(site, figure):
    first = site.wait_for_votes()
    before = logged_warnings(site)
    site.wait_for_votes(15)
    assert logged_warnings(site) == before
    parameters = site.other.ask("consensus_params")["consensus_params"]
    assert parameters["abci"]["vote_extensions_enable_height"] == "1"

    key = json.loads(run_cmkms("key", "rotate", "--output=json", "--yes", f"--home={site.cluster.homes['node-0']}"))
    site.addresses.add(key["address"])
    site.old.send(site.other, "staking", "rotate-cons-pub-key", json.dumps(key["pub_key"]))
    site.wait_for("the new key signs", lambda: f"validator {key['address']}" in site.status())
    wait_for_both(site)

    site.old.send_signal(signal.SIGSTOP)
    site.old_relay.kill_9()
    site.wait_for("the warning", lambda: "could not take over" in site.status())
    assert site.status().startswith("CAN SIGN")
    assert REDUNDANT not in site.status()
    assert site.missed(first) == []
    figure(f"0 of {site.other.height() - first} blocks missed")


def test_one_upgraded_node_is_enough_to_resume_after_an_upgrade_halt(site):
    nodes = (site.other, site.old, site.new)
    halt = site.other.height() + 25
    for node in nodes:
        node.stop()
        node.configure("", "app.toml", **{"halt-height": str(halt)})
        node.start()
        site.wait_for_votes(2)
        wait_for_both(site)
    first = site.wait_for_votes(1)
    site.wait_for("the halt", lambda: all("halt per configuration" in node.log for node in nodes))

    def upgrade(node):
        node.close()
        node.configure("", "app.toml", **{"halt-height": "0"})
        node.start()
        site.wait_for("the node starts", node.is_up)

    upgrade(site.new)
    upgrade(site.other)
    site.wait_for_votes(5)
    upgrade(site.old)
    wait_for_both(site)
    # The other validator commits the halt height by itself, and stops before it can collect our precommit.
    assert {*site.missed(first)} <= {halt}


def test_either_node_can_restart_after_a_replica_is_replaced_and_all_are_rebooted(tmp_path, make_node, ended):
    validator = TwoNodes(tmp_path, make_node, ended, has_relay=True)
    validator.membership_change(0)
    validator.full_reboot(0)
    validator.wait_until_voting()
    validator.wait_for_nodes()

    first = validator.sentry.height()
    validator.restart_each(0)
    commits = validator.sentry.check_commits(first, validator.sentry.height() - 1)
    assert {commit.flags[validator.address] for commit in commits} == {Flag.COMMIT}
