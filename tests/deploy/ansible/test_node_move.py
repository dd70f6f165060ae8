"""Add, move and replace the validator's nodes, with the playbook and only the steps that it prints."""

import re
import time

import pytest

from tests.deploy.ansible.chain import HOME, deploy_and_sign
from tests.deploy.ansible.site import REPLICAS, Run
from tests.support.binaries import MINID

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(900)]
PROGRAMS = (MINID,)

CONFIG = "/var/lib/cmkms/config.toml"
KEY_FILE = "/var/lib/cmkms/priv/priv_validator_key.json"
TCP = "tcp://127.0.0.1:26659"


def follow_steps(site, run):
    """Do what a run printed, in order and on the hosts that it names."""
    assert run.steps
    follow_lines(site, run.steps)


def follow_lines(site, lines):
    hosts = ()
    for line in lines:
        if named := re.search(r"\b(?:On|(?:Start|Restart) the node on) ([\w-]+(?:, kms-\d)*)", line):
            hosts = named[1].split(", ")
        for host in hosts:
            follow_line(site, host, line)


def follow_line(site, host, line):
    if line.startswith("validator_addr = "):
        site.set_validator_addr(host, line)
    elif line.startswith("priv_validator_laddr = "):
        site.set_laddr(host, line)
    elif line.startswith(("RuntimeDirectory=", "ExecStartPre=")):
        site.add_to_unit(host, line)
    elif started := re.search(r"(Start|Restart) the node on", line):
        site[host].run("systemctl", started[1].lower(), "cometbft")
    elif line.startswith("sudo "):
        site.follow(host, line)
    elif awaited := re.search(r"shows the node at (\S+) voting", line):
        site.wait_for_status(host, rf"{awaited[1]}: served, voting")


def retire(site, name):
    del site.groups["cmkms_nodes"]["hosts"][name]
    site.variables["cmkms_retired_addrs"] = [f"{site[name].address}:9440"]


def check_settled(site, chain):
    """Check that the validator votes, that every replica says so, and that the playbook has nothing left to do."""
    first = chain.wait_for_vote()
    later = site.play()
    assert (later.changed, later.warnings, later.steps) == (set(), [], [])
    assert chain.missed(first, chain.height()) == []
    for name in REPLICAS:
        assert site.cmkms(name, "status").startswith("CAN SIGN, and 1 more replica can fail")


@pytest.mark.parametrize(
    ("shares", "variables"),
    [(False, {}), (True, {"cmkms_node_laddr": TCP, "cmkms_old_signer_addr": "none"})],
    ids=["whole key", "shares over TCP"],
)
def test_planned_move_misses_no_block_and_restarts_no_replica(site, sdk_chain, shares, variables, figure):
    site.variables |= {"cmkms_shares": shares, **variables}
    deploy_and_sign(site, sdk_chain)
    sdk_chain.add_node(site.add_node("successor", "10.0.0.21"))
    first = sdk_chain.wait_for_vote()
    pids = site.pids()

    # The old node must stay connected, although the inventory retires it too early.
    retire(site, "validator")
    added = site.play()
    assert added.changed == {*REPLICAS, "successor"}
    assert len(site.config("kms-0")["validator_addr"]) == 2
    assert site.pids() == pids
    follow_steps(site, added)
    site["validator"].run("systemctl", "disable", "--now", "cometbft", "cmkms-relay")
    [warning] = added.warnings
    assert "still serve a node there" in warning
    site.wait_for_status("kms-0", "10.0.0.20:9440: not served")
    assert site.play().changed == set(REPLICAS)
    assert [len(site.config(name)["validator_addr"]) for name in REPLICAS] == [1] * len(REPLICAS)
    check_settled(site, sdk_chain)

    last = sdk_chain.height()
    assert sdk_chain.missed(first, last) == []
    assert [site.pid(name, "cmkms") for name in REPLICAS] == [pids[name] for name in REPLICAS]
    figure(f"0 of {last - first + 1} blocks missed")


@pytest.mark.parametrize(
    ("shares", "address"), [(False, "10.0.0.21"), (True, "10.0.0.20")], ids=["whole key", "shares at the same address"]
)
def test_one_run_and_its_steps_restore_signing_after_the_host_is_lost(site, sdk_chain, shares, address, figure):
    site.variables["cmkms_shares"] = shares
    deploy_and_sign(site, sdk_chain)
    site.lose("validator")
    site.wait_for_status("kms-0", "OPERATING.md#replacing-a-lost-node-host")
    if address != site["validator"].address:
        retire(site, "validator")
    sdk_chain.add_node(site.add_node("validator", address))

    first = sdk_chain.height()
    started_at = time.monotonic()
    replaced = site.play()
    seconds = time.monotonic() - started_at
    assert (replaced.changed, replaced.warnings) == ({*REPLICAS, "validator"}, [])
    assert replaced.commands("validator_addr") == []
    assert replaced.output.index("priv_validator_laddr") < replaced.output.index("Query the sentries")
    assert site.cmkms("kms-0", "status").startswith("MISSING BLOCKS")
    follow_steps(site, replaced)
    site.wait_for_status("kms-0", "^CAN SIGN")
    missed = sdk_chain.missed(first, sdk_chain.wait_for_vote())
    check_settled(site, sdk_chain)
    figure(f"the run took {seconds:.0f} s, and {len(missed)} blocks were missed from its start")


def test_recovery_reports_every_problem_at_once_and_needs_no_sentry_or_upgrade(site, sdk_chain, newer_archive):
    deploy_and_sign(site, sdk_chain)
    pids = site.pids()
    site.lose("validator")
    host = site.add_node("successor", "10.0.0.21")
    sdk_chain.add_node(host)
    site.variables["cmkms_archive"] = str(newer_archive)

    key = host.path(f"{HOME}/config/priv_validator_key.json")
    dummy = key.read_text()
    key.write_text(sdk_chain.key)  # The running node does not read it again.
    site.host_variables("successor")["cmkms_node_user"] = "nobody-else"
    host.drop_replies(9440, to=site["kms-2"])
    refused = site.play(check=False)
    assert (refused.code, refused.changed) == (4, set())
    output = refused.output
    assert "could not inspect validator" in output
    assert "successor has no user nobody-else" in output
    assert f"{HOME}/config/priv_validator_key.json on successor is the validator's key" in output
    assert "kms-2: cannot reach the relay on successor" in output

    retire(site, "validator")
    key.write_text(dummy)
    site.host_variables("successor")["cmkms_node_user"] = "cometbft"
    host.run("ip", "rule", "del", "blackhole")
    for name in REPLICAS:
        site["other-0"].drop_replies(26657, to=site[name])
    replaced = site.play(check=False)
    assert replaced.code == 2
    assert "kms-0: cannot use the sentry" in replaced.output
    assert "is postponed until the new node votes" in replaced.warnings[0]

    follow_steps(site, replaced)
    sdk_chain.wait_for_vote()
    assert [site.pid(name, "cmkms") for name in REPLICAS] == [pids[name] for name in REPLICAS]


@pytest.mark.parametrize("sdk_chain", [{"other_stake": 1}], ids=["half of the stake"], indirect=True)
def test_promoted_sentry_resumes_a_halted_chain_beside_a_second_chain(site, sdk_chain):
    site.variables["cmkms_rpc"] = [site.variables["cmkms_rpc"], "http://10.0.0.21:26657"]
    sdk_chain.start()
    sdk_chain.add_node(site.add("sentry", "10.0.0.21"))
    sdk_chain.cut_over(site.play())
    activated = site.cmkms("kms-0", "cluster", "activate", "--yes", "--confirm", "sdk-1")
    site.cmkms("kms-0", *re.search("chain allow-height sdk-1 [0-9]+", activated)[0].split(), "--confirm", "sdk-1")
    sdk_chain.wait_for_vote()
    for name in REPLICAS:
        site.cmkms(name, "chain", "add", "second-1", "--validator-addr", "tcp://10.0.0.20:9441", "--key", KEY_FILE)

    site.lose("validator")
    site.groups["cmkms_nodes"]["hosts"] = {"sentry": site.host_variables("validator") | {"ansible_host": "10.0.0.21"}}
    site.variables["cmkms_retired_addrs"] = ["10.0.0.20:9440"]
    promoted = site.play()
    follow_steps(site, promoted)
    first = sdk_chain.wait_for_vote()
    assert sdk_chain.missed(first, sdk_chain.wait_for_vote()) == []
    assert site.config("kms-0")["chain"][0]["validator_addr"] == ["tcp://10.0.0.20:9441"]


def test_new_node_does_not_wait_for_a_replica_that_was_lost_with_the_old_one(site, sdk_chain):
    deploy_and_sign(site, sdk_chain)
    site.add("kms-2", site["kms-2"].address)
    sdk_chain.add_node(site.add_node("validator", "10.0.0.21"))

    stopped = site.play(check=False)
    assert (stopped.code, stopped.changed) == (2, {*REPLICAS, "validator"})
    follow_steps(site, stopped)
    sdk_chain.wait_for_vote()
    site.join("kms-2", stopped, approvers=REPLICAS[:1])
    assert site.config("kms-2")["validator_addr"] == site.config("kms-0")["validator_addr"]


def deploy_two_nodes(site, chain):
    """Deploy with a second node, follow the printed cutover, and return the run."""
    chain.start()
    chain.add_node(site.add_node("validator-2", "10.0.0.21"))
    deployed = site.play()
    *lines, activate = Run(0, deployed.output.partition("Show the remaining steps")[2]).commands("")
    [stop] = (number for number, line in enumerate(lines) if "Stop the nodes on validator and validator-2" in line)
    follow_lines(site, lines[:stop])
    for name in ("validator", "validator-2"):
        site[name].run("sh", "-ec", f"systemctl stop cometbft; rm {HOME}/config/priv_validator_key.json")
    follow_lines(site, lines[stop:])
    site.follow("kms-0", f"{activate} --yes")
    for name in ("validator", "validator-2"):
        site.wait_for_status("kms-0", f"{site[name].address}:9440: served, voting")
    return deployed


def test_two_nodes_from_one_run_miss_no_block_while_one_is_lost_and_replaced(site, sdk_chain, archive, figure):
    site.use_playbook_of(archive)
    assert "skipping:" not in deploy_two_nodes(site, sdk_chain).output
    survivor, lost = site.config("kms-0")["validator_addr"]
    assert survivor.partition("@")[0] != lost.partition("@")[0]
    first = sdk_chain.wait_for_vote()
    pids = site.pids()

    retire(site, "validator-2")
    sdk_chain.add_node(site.add_node("validator-2", "10.0.0.22"))
    assert f"\n-{lost}\n+tcp://ID@10.0.0.22:9440\n" in site.play("--check", "--diff").output
    assert site.config("kms-0")["validator_addr"] == [survivor, lost]
    replaced = site.play()
    assert (replaced.changed, replaced.warnings) == ({*REPLICAS, "validator-2"}, [])
    follow_steps(site, replaced)
    assert [site.config(name)["validator_addr"][:-1] for name in REPLICAS] == [[survivor]] * len(REPLICAS)
    assert site.pids() == pids

    site.lose("validator")
    last = sdk_chain.wait_for_vote()
    assert sdk_chain.missed(first, last) == []
    figure(f"0 of {last - first + 1} blocks missed")


def test_upgrade_leaves_the_second_relay_alone_until_the_first_works(site, sdk_chain, newer_archive):
    deploy_two_nodes(site, sdk_chain)
    first = sdk_chain.wait_for_vote()
    second_relay = site.pid("validator-2", "cmkms-relay")
    site.variables["cmkms_archive"] = str(newer_archive)
    fault = site["validator"].path("/etc/systemd/system/cmkms-relay.service.d/fault.conf")
    fault.write_text("[Service]\nExecStartPre=/bin/false\n")
    assert "the new relay does not start" in site.play(check=False).output
    assert site.pid("validator-2", "cmkms-relay") == second_relay

    fault.unlink()
    upgraded = site.play()
    assert (upgraded.changed, upgraded.warnings) == ({"validator", "validator-2"}, [])
    assert sdk_chain.missed(first, sdk_chain.wait_for_vote()) == []


def test_relays_that_go_first_are_checked_although_the_replicas_run_the_previous_release(
    site, sdk_chain, archive, released_archive
):
    playbook = site.playbook
    site.use_playbook_of(released_archive)
    deploy_two_nodes(site, sdk_chain)
    drop_last_entry = "/^replica = /s/, [^,]*]/]/"
    site["validator"].run("sed", "-i", drop_last_entry, "/var/lib/cmkms-relay/config.toml")

    site.playbook = playbook
    site.variables["cmkms_archive"] = str(archive)
    output = site.play().output
    assert output.index("Wait until the validator can do without validator]") < output.index("Upgrade kms-0]")
    site.wait_for_status("kms-0", "2 nodes are voting")


def test_second_node_joins_after_a_run_that_could_not_edit_every_replica(site, sdk_chain):
    deploy_and_sign(site, sdk_chain)
    [old] = site.config("kms-0")["validator_addr"]

    def override(line):
        script = 'systemctl set-environment "$0"; systemctl restart cmkms'
        site["kms-1"].run("sh", "-ec", script, line)
        site.cmkms("kms-1", "cluster", "wait", "--all")

    override(f"CMKMS_VALIDATOR_ADDR={old}")
    site["kms-2"].run("mount", "--bind", "-o", "ro", CONFIG, CONFIG)
    sdk_chain.add_node(site.add_node("validator-2", "10.0.0.21"))
    partial = site.play()
    assert partial.changed == {"kms-0", "validator-2"}
    assert "On kms-2, the playbook could not edit" in partial.output

    override(partial.commands("CMKMS_VALIDATOR_ADDR=")[0])
    site["kms-2"].run("umount", CONFIG)
    resumed = site.play()
    assert (resumed.changed, resumed.warnings) == ({"kms-2"}, [])
    assert "overrides" not in resumed.output
    follow_steps(site, resumed)
    site.lose("validator")
    sdk_chain.wait_for_vote()
