"""Drills of the Ansible playbook: real Ansible, release archives, systemd and CometBFT nodes.

Each drill keeps two cores busy for minutes, so `.ci/extended` runs only the first. `make test-all` runs them all.
"""

import base64
import json
import re
import time

import pytest
from nacl.public import PrivateKey
from nacl.signing import SigningKey

from tests.deploy.ansible.chain import deploy_and_sign
from tests.deploy.ansible.site import REPLICAS, Run
from tests.support.binaries import TMKMS, binary_or_skip
from tests.support.machines import on
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(800)]

HOME = "/var/lib/cmkms"
IN_KMS = "aws-kms:alias/validator"
STANDBY = "cmkms-relay-standby"
PUBLIC_KEY = bytes(SigningKey(bytes(32)).verify_key)


def leaks(site, run, secret):
    """Return the places, other than the homes and the operator's key file, in which `secret` appears."""
    files = [path for path in site.controller.rglob("*") if path.is_file() and path.name != "priv_validator_key.json"]
    texts = {"output": run.output} | {str(path): path.read_text(errors="replace") for path in files}
    for name in REPLICAS:
        texts[name] = site[name].run(
            "sh", "-c", 'journalctl --all; grep -rsF "$0" /run /tmp /root/.ansible', secret, check=False
        )
    return [place for place, text in texts.items() if secret in text]


def test_deploy_and_cut_over_without_leaking_keys(site, chain):
    chain.start()
    site.variables["cmkms_rpc"] = site.variables["cmkms_rpc"].replace("//", "//cmkms:rpc-password@")
    deployed = site.play("-vvv")
    (site.controller / "inventory.yaml").unlink()
    assert leaks(site, deployed, "rpc-password") == []
    assert deployed.warnings == []
    assert deployed.commands("error ") == []
    assert len(deployed.commands("Next, cut over")) == 1
    identities = (json.loads(text) for (_, name), text in site.read_homes().items() if name.startswith("priv"))
    for key in (json.loads(chain.key), *identities):
        assert leaks(site, deployed, key["priv_key"]["value"]) == []
    encoded_tar_header = base64.b64encode(b"./".ljust(30, b"\0")).decode()
    assert leaks(site, deployed, encoded_tar_header) == []
    assert site.status()["chains"][0]["guard"]["state"] == "unborn"

    assert deployed.commands("sudo systemctl daemon-reload")
    chain.cut_over(deployed)
    [activate] = deployed.commands("sudo -u cmkms cmkms cluster activate")
    site.follow("kms-0", f"{activate} --yes")
    chain.wait_for_vote()
    assert site.status()["chains"][0]["last_signed"]


@pytest.mark.proof
def test_deployment_beside_tmkms_misses_no_block_while_the_node_restarts(site, chain, figure):
    old_signer = site.add("tmkms", "10.0.0.40")
    chain.use_tmkms(old_signer, binary_or_skip(TMKMS))
    chain.start()
    first = chain.wait_for_vote()

    deployed = site.play()
    assert [chain.restart_node() for _ in range(5)] == [0] * 5
    last = chain.wait_for_vote()
    assert chain.missed(first, last) == []

    old_signer.run("systemctl", "stop", "tmkms")
    chain.cut_over(deployed)
    site.cmkms("kms-0", "cluster", "activate", "--yes")
    missed = chain.missed(last, chain.wait_for_vote())
    assert site.status()["chains"][0]["last_signed"]
    figure(f"0 of {last - first + 1} blocks missed before the cutover, and {len(missed)} during it")


@pytest.mark.proof
def test_sandboxed_relay_removes_the_socket_before_a_supervisor_restarts_the_node(site, chain):
    deploy_and_sign(site, chain)
    chain.supervise_node()  # This also replaces the socket's directory while the relay is running.
    first = chain.wait_for_vote()
    assert [chain.kill_supervised_node() for _ in range(5)] == [1] * 5
    assert chain.missed(first, chain.wait_for_vote()) == []


@pytest.mark.proof
def test_watchdog_restarts_only_the_processes_that_hang(site, chain):
    deploy_and_sign(site, chain)
    before = site.pids()
    hung = {"kms-1", "validator"}
    for name in hung:
        site[name].run("kill", "-STOP", str(before[name]))

    def restarted():
        return {name for name, pid in site.pids().items() if pid not in {0, before[name]}}

    wait_until(lambda: restarted() >= hung, 60, "the watchdog")
    chain.wait_for_vote()
    after = site.pids()
    time.sleep(20)  # Longer than the watchdog's timeout.
    assert (restarted(), site.pids()) == (hung, after)


@pytest.mark.proof
def test_rerun_changes_nothing_and_upgrade_misses_no_vote(site, chain, archive, newer_archive):
    first = deploy_and_sign(site, chain)
    homes = site.read_homes()
    pids = site.pids()

    (site.controller / site.variables["cmkms_key_file"]).unlink()
    assert site.play().changed == set()
    assert site.pids() == pids

    site.variables["cmkms_archive"] = str(newer_archive)
    site["other-0"].drop_replies(26657, to=site["kms-2"])
    assert "kms-2: cannot use the sentry" in site.refusal()
    site["other-0"].run("ip", "rule", "del", "blackhole")
    site.play()
    site.assert_running(newer_archive)
    assert chain.missed(first, chain.wait_for_vote()) == []
    assert site.read_homes() == homes

    site.variables["cmkms_archive"] = str(archive)
    assert "does not downgrade" in site.play(check=False).output
    site.variables["cmkms_archive"] = str(newer_archive)
    site["kms-1"].run("systemctl", "stop", "cmkms")
    assert "The replica on kms-1 is stopped" in site.play(check=False).output
    assert site.pids()["kms-1"] == 0


@pytest.mark.proof
def test_upgrade_first_repairs_a_relay_that_accepts_only_one_replica(site, chain, newer_archive):
    deploy_and_sign(site, chain)
    keep_first_entry = "/^replica = /s/, .*/]/"
    site["validator"].run("sed", "-i", keep_first_entry, "/var/lib/cmkms-relay/config.toml")
    wait_until(lambda: "the relay rejects" in site["kms-2"].run("journalctl", "-u", "cmkms"), what="the relay reloads")
    first = chain.wait_for_vote()  # That edit has interrupted a majority of the guards, which can cost a block.

    site.variables["cmkms_archive"] = str(newer_archive)
    site.play()
    site.assert_running(newer_archive)
    assert chain.missed(first, chain.wait_for_vote()) == []


@pytest.mark.proof
def test_generate_shares_and_replace_a_lost_host(site, chain):
    del site.variables["cmkms_key_file"]
    site.variables["cmkms_shares"] = True
    deployed = site.play()
    [recovery_key] = site.controller.glob("recovery-*.key")
    assert recovery_key.stat().st_mode & 0o777 == 0o600
    secret = recovery_key.read_text().strip()
    assert site.config("kms-0")["shares"]["recovery"] == bytes(PrivateKey(bytes.fromhex(secret)).public_key).hex()
    assert (f"Move {recovery_key} offline" in deployed.output, secret in deployed.output) == (True, False)
    chain.register(json.loads(site.cmkms("kms-0", "key", "show", "--json")))
    chain.start()
    chain.cut_over(deployed)
    chain.wait_for_vote()

    for name in REPLICAS:
        site[name].run("sed", "-i", '1i on_outage = "refuse"', f"{HOME}/config.toml")
    lost = site.config("kms-2")
    site.add("kms-2", site["kms-2"].address)
    site.host_variables("kms-2")["cmkms_init_options"] = ["--http-addr", ":8090", "--log-format", "plain"]
    assert "kms-2 has no home" in site.play("--check", check=False).output
    stopped = site.play(check=False)
    assert (stopped.code, stopped.changed) == (2, {"kms-2"})
    assert list(site["kms-2"].path(HOME).iterdir()) == []

    add = site.invite("kms-2", stopped, "kms-0")
    waiting = site.refusal()
    assert "kms-2 is waiting to join" in waiting
    assert site.invite("kms-2", Run(2, waiting), "kms-0") == add
    site.approve(add, REPLICAS[:2])
    joined = site.config("kms-2")
    assert (joined["http_addr"], joined["log_format"], joined["shares"]) == (":8090", "plain", lost["shares"])
    assert all(joined[key] == lost[key] for key in ("rpc", "validator_addr", "on_outage"))
    assert site.play("--check").changed == {"validator"}

    # An unreachable sentry fails the run, but not before the relay's setting has been updated.
    site["other-0"].drop_replies(26657, to=site["kms-0"])
    updated = site.play(check=False)
    assert (updated.code, updated.changed) == (2, {"validator"})
    assert "kms-0: cannot use the sentry" in updated.output
    site["kms-0"].destroy()
    chain.wait_for_vote()
    assert "kms-2" in site["validator"].run("journalctl", "-u", "cmkms-relay", "-g", "replica connected", "-n", "3")


@pytest.mark.proof
def test_resume_interrupted_deployment_and_upgrade_before_cutover(site, chain, newer_archive):
    site.variables["cmkms_shares"] = True
    chain.start()
    site.host_variables("kms-1")["cmkms_init_options"] = ["--log-level", "loud"]
    assert "log_level" in site.play(check=False).output.rpartition("Report on the homes")[2]
    del site.host_variables("kms-1")["cmkms_init_options"]

    # Make kms-2 fail after the other replicas have unpacked their homes.
    broken_tar = site["kms-2"].path("/usr/local/bin/tar")
    broken_tar.symlink_to("/bin/false")
    assert site.play(check=False).code == 2
    identity = site["kms-0"].path(f"{HOME}/priv/identity_key.json").read_text()
    broken_tar.unlink()

    # Make it fail again after unpacking its home, and follow the advice that the next run gives.
    broken_shred = site["kms-2"].path("/usr/local/bin/shred")
    broken_shred.write_text('#!/bin/sh\n/usr/bin/shred "$@"\nexit 1\n')
    broken_shred.chmod(0o755)
    assert site.play(check=False).code == 2
    broken_shred.unlink()
    site.follow("kms-2", re.search(r"`(sudo systemctl enable .*?)`", site.play(check=False).output)[1])
    site.play()
    assert site["kms-0"].path(f"{HOME}/priv/identity_key.json").read_text() == identity
    for name in REPLICAS:
        assert not site[name].run("grep", "-rlF", json.loads(chain.key)["priv_key"]["value"], HOME, check=False)

    site.variables["cmkms_archive"] = str(newer_archive)
    assert site.play("--check").changed == {*REPLICAS, "validator"}
    upgraded = site.play()
    assert upgraded.changed == {*REPLICAS, "validator"}
    chain.cut_over(upgraded)
    site.cmkms("kms-0", "cluster", "activate", "--yes")
    chain.wait_for_vote()


def move_key(site, name, kms):
    """Move a replica's key to the emulated AWS KMS, and restart the service."""
    with on(site[name].pid):
        kms.listen()
    with site[name].path(f"{HOME}/config.toml").open("a") as config:
        config.write(f"\n{kms.table}")
    site.cmkms(name, "key", "move", "--to", IN_KMS, "--backed-up")
    site[name].run("systemctl", "restart", "cmkms")
    site.cmkms(name, "cluster", "wait", "--all")


@pytest.mark.proof
def test_rerun_after_other_procedures(site, chain, kms):
    site.variables |= {"cmkms_relay_port": 26659, "cmkms_old_signer_addr": "none"}
    deploy_and_sign(site, chain)

    # Restore a backup, which has everything except data/.
    site["kms-1"].run("sh", "-ec", f"systemctl stop cmkms; rm -r {HOME}/data")
    assert "The replica on kms-1 is stopped" in site.play(check=False).output
    site["kms-1"].run("systemctl", "start", "cmkms")
    remedy = re.search(r"`(cmkms cluster renew-guard .*?)`", site.play(check=False).output)[1]
    site.follow("kms-1", f"sudo -u cmkms {remedy} --yes")

    site.cmkms("kms-0", "key", "rotate", "--yes")
    for name in REPLICAS:
        move_key(site, name, kms)
    for name in REPLICAS:
        site.cmkms(name, "chain", "add", "second-1", "--validator-addr", "tcp://10.0.0.20:26660", "--key", IN_KMS)
    rerun = site.play()
    assert (rerun.changed, rerun.warnings) == (set(), [])

    site["validator"].run("sh", "-ec", "systemctl stop cmkms-relay; rm -r /var/lib/cmkms-relay")
    reinstalled = site.play()
    assert reinstalled.changed == {*REPLICAS, "validator"}
    [address] = site.config("kms-0")["validator_addr"]
    assert re.fullmatch(r"tcp://[0-9a-f]{40}@10.0.0.20:26659", address)
    signatures = kms.calls["Sign"]
    chain.wait_for_vote()
    assert kms.calls["Sign"] >= signatures + 3


@pytest.mark.proof
@pytest.mark.parametrize(("broken", "survivor"), [(STANDBY, "cmkms-relay"), ("cmkms-relay", STANDBY)])
def test_relay_that_fails_to_start_leaves_the_other_one_running(site, archive, broken, survivor):
    host = site["validator"]
    install = (site.unpack("validator", archive), "--relay")
    settings = ("--node", "unix:///run/privval.sock", "--listen", ":9440", "--replica", PUBLIC_KEY.hex())
    host.run(*install, "cometbft", *settings, "--pub-key", base64.b64encode(PUBLIC_KEY).decode())

    def running():
        return [
            unit
            for unit in ("cmkms-relay", STANDBY)
            if host.run("systemctl", "is-active", unit, check=False) == "active\n"
        ]

    # The standby copies the relay's drop-ins, so the fault has to check which unit it is in.
    fault = host.path("/etc/systemd/system/cmkms-relay.service.d/fault.conf")
    fault.write_text(f"[Service]\nExecStartPre=/bin/test %N != {broken}\n")
    assert "does not start" in host.run(*install, check=False)
    assert running() == [survivor]

    # A standby that is still running from that attempt does not show that the next release starts.
    fault.write_text(f"[Service]\nExecStartPre=/bin/test %N != {STANDBY}\n")
    host.run("sh", "-ec", "systemctl daemon-reload; systemctl restart cmkms-relay")
    assert "the old one was left running" in host.run(*install, check=False)
    assert running() == ["cmkms-relay"]

    fault.unlink()
    host.run(*install)
    assert running() == ["cmkms-relay"]
