"""The validator lifecycle on a real Cosmos SDK chain, from genesis to tombstoning, and how cmkms reports it."""

import json
import re
import shutil
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from datetime import datetime

import httpx
import pytest

from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import environment, run_cmkms
from tests.chain.chain import READY_SECONDS
from tests.chain.sdk import BLOCKS_SECONDS, CHAIN_ID, Record, SdkChain
from tests.support.binaries import MINID, Unavailable
from tests.support.recovery_key import set_recovery_key
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(600)]
PROGRAMS = (MINID,)

_TOLERANCE = 3
"""The number of blocks by which a replica's figures may lag behind the chain."""
_HEALTHY = {"", "node-votes-nil"}
"""The other validator does not need our vote, so on a busy machine our node may see blocks late and vote nil."""


class Validator:
    """Three replicas that sign for our node and use the other node as their sentry."""

    def __init__(self, chain, ended, key_file=None, home_setup=HomeSetup.CLUSTER_INIT):
        self.chain = chain
        cluster = CmkmsCluster(chain.ours.directory / "replicas", CHAIN_ID, [chain.ours.laddr], home_setup=home_setup)
        self.cluster = ended.enter_context(cluster)
        cluster.initialize(key_file)
        for home in cluster.homes.values():
            config = home / "config.toml"
            config.write_text(f'rpc = "{chain.other.rpc}"\n{config.read_text()}')
        if home_setup is HomeSetup.SHARES:
            set_recovery_key(cluster.homes.values())
        self.key = json.loads(self.run("key", "show", "--output", "json").stdout)
        self.address = self.key["address"]

    def start(self):
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)

    def run(self, *words):
        command = [sys.executable, "-m", "cmkms", *words, "--home", self.cluster.homes["node-0"]]
        return subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)

    def get(self, path, member="node-0"):
        return httpx.get(f"http://{self.cluster.replica(member).http_addr}{path}")

    def status(self, member="node-0"):
        (chain,) = self.get("/status", member).json()["chains"]
        return chain

    def metric(self, name):
        return float(re.search(rf"(?m)^{name}{{.*}} (\S+)", self.get("/metrics").text)[1])

    def wait_for(self, what, condition):
        wait_until(condition, BLOCKS_SECONDS, what, lambda: f"{self.run('status').stdout}\n{self.cluster.logs()}")

    def wait_until_signing(self):
        self.wait_for("the validator signs", lambda: self.chain.is_signing(self.address))

    def wait_until_shown(self, field, value=True):  # noqa: FBT002 - a value, not a flag
        self.wait_for(f"{field} is {value}", lambda: (self.status()["on_chain"] or {}).get(field) == value)

    def stop_majority(self):
        for member in ("node-1", "node-2"):
            self.cluster.terminate(member)


@pytest.fixture
def chain(tmp_path, ended):
    try:
        return SdkChain(tmp_path, ended)
    except Unavailable as reason:
        pytest.skip(str(reason))


def signing_validator(chain, ended, *, window=30, **how):
    chain.create_genesis(window=window)
    chain.ours.use_remote_signer()
    validator = Validator(chain, ended, chain.ours.key_file, **how)
    validator.start()
    chain.start()
    validator.wait_until_signing()
    chain.grow(_TOLERANCE)
    return validator


@contextmanager
def sampled(validator):
    """Yield a list that collects the chain height and each running replica's status twice a second."""
    samples = []
    done = threading.Event()

    def sample():
        while not done.wait(0.5):
            for member in validator.cluster.alive:
                with suppress(httpx.TransportError):
                    if (status := validator.status(member))["on_chain"]:
                        samples.append((validator.chain.height(), member, status))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()


def assert_agreement(chain, samples):
    """Check that each sampled status matches the chain's state from at most three blocks earlier.

    A rotation moves the chain's record to the new key. If that happens between the polls for the two keys, a replica
    finds neither record, and reports a window of 0 until its next poll.
    """
    lags = []
    known = [sample for sample in samples if sample[2]["on_chain"]["window"]]
    assert len(known) >= 0.9 * len(samples)
    for height, member, status in known:
        shown = status["on_chain"]
        record = Record(shown["missed"], shown["is_jailed"], shown["is_tombstoned"])
        lag = next((lag for lag in range(_TOLERANCE + 1) if chain.record(height - lag) == record), None)
        assert lag is not None, f"{member} at {height}: {shown}, but the chain has {chain.record(height)}"
        assert status["heights_missed"] == record.missed, (member, height)
        lags.append(lag)
    return f"{len(lags)} samples, at most {max(lags)} blocks behind the chain"


@pytest.mark.parametrize("home_setup", [HomeSetup.CLUSTER_INIT, HomeSetup.SHARES], ids=["whole-key", "shares"])
def test_genesis_validator_signs_with_key_the_node_never_had(chain, ended, home_setup):
    validator = Validator(chain, ended, home_setup=home_setup)
    chain.create_genesis("--pubkey", json.dumps(validator.key["create_validator"]))
    chain.ours.configure("", priv_validator_laddr=chain.ours.laddr)
    validator.start()
    chain.start()
    validator.wait_until_signing()
    first = chain.height()
    chain.grow(6)

    assert all(chain.has_signed(validator.address, height) for height in range(first, first + 5))
    assert json.loads(chain.ours.run("comet", "show-validator")) != validator.key["create_validator"]


def test_heights_before_a_new_validator_joins_are_not_counted_as_missed(chain, ended):
    validator = Validator(chain, ended)
    chain.create_genesis(is_validator=False)
    chain.ours.configure("", priv_validator_laddr=chain.ours.laddr)
    validator.cluster.start_all(never_signed=())
    chain.start()
    chain.grow(5)
    begun = validator.run("cluster", "activate", "--never-signed", "--yes")
    assert begun.returncode == 0, begun.stderr
    assert validator.status()["code"] == "no-validator"

    chain.create_validator(validator.key["create_validator"])
    validator.wait_until_signing()
    chain.grow(_TOLERANCE + 1)

    status = validator.status()
    assert status["code"] in _HEALTHY
    assert (status["heights_missed"] <= 1, status["on_chain"]["window"]) == (True, 30)


def test_cutover_advice_says_to_stop_the_old_signer_first(chain, ended, figure):
    chain.create_genesis(window=200)
    validator = Validator(chain, ended, chain.ours.key_file)
    chain.start()
    validator.wait_until_signing()
    validator.cluster.start_all(never_signed=())
    validator.wait_for("the warning", lambda: "old signer is still signing" in validator.run("status").stdout)
    assert "What to do: Permanently stop the old signer, if there is one, then" in validator.run("status").stdout

    stopped_at = chain.height()
    chain.ours.stop()
    chain.ours.use_remote_signer()
    chain.ours.start()
    begun = validator.run("cluster", "activate", "--yes")
    assert begun.returncode == 0, begun.stderr
    chain.grow(2)
    validator.wait_until_signing()

    figure(f"{chain.record(chain.height()).missed - chain.record(stopped_at).missed} blocks missed")
    assert validator.status()["last_signed"]["height"] > stopped_at
    assert validator.run("status", "--check").returncode == 0


def test_replicas_can_be_restarted_while_the_chain_is_halted_for_an_upgrade(chain, ended, figure):
    chain.create_genesis()
    chain.ours.use_remote_signer()
    nodes = (chain.other, chain.ours)
    halt_height = 12
    for node in nodes:
        node.configure("", "app.toml", **{"halt-height": halt_height})
    validator = Validator(chain, ended, chain.ours.key_file)
    validator.start()
    chain.start()
    log = chain.other.directory / "node.log"
    validator.wait_for("the halt", lambda: "halt per configuration" in log.read_text())
    for node in nodes:
        node.stop()
        node.configure("", "app.toml", **{"halt-height": 0})
    for member in validator.cluster.members:
        validator.cluster.terminate(member)
        validator.start()
        assert validator.run("cluster", "wait").returncode == 0

    chain.start()
    validator.wait_for("new blocks", lambda: chain.height() > halt_height + 1)
    validator.wait_until_signing()
    missed = [
        height for height in range(halt_height, chain.height()) if not chain.has_signed(validator.address, height)
    ]
    figure(f"missed {missed}")
    assert chain.record(chain.height())[1:] == (False, False)
    validator.wait_for("a healthy status", lambda: validator.run("status", "--check").returncode == 0)


def test_heights_missed_tracks_the_chain_through_an_outage(chain, ended, figure):
    validator = signing_validator(chain, ended, window=10_000)
    before = chain.record(chain.height()).missed
    validator.stop_majority()
    chain.grow(12)
    missed = chain.record(chain.height()).missed - before
    assert missed >= 9
    assert abs(validator.metric("cmkms_heights_missed") - missed) <= _TOLERANCE
    assert abs(validator.metric("cmkms_slashing_misses_left") - (5_000 - before - missed)) <= _TOLERANCE

    validator.start()
    validator.wait_until_signing()
    chain.grow(_TOLERANCE)
    missed = chain.record(chain.height()).missed - before
    counted = [validator.status(member)["heights_missed"] for member in validator.cluster.members]
    figure(f"the chain counts {missed}, the replicas {counted}")
    assert all(abs(count - missed) <= _TOLERANCE for count in counted)


def test_replica_without_its_guard_does_not_mistake_its_cluster_for_the_old_signer(chain, ended):
    validator = signing_validator(chain, ended)
    validator.cluster.terminate("node-0")
    home = validator.cluster.homes["node-0"]
    for lost in ("data", "priv/born"):
        shutil.rmtree(home / lost)
    validator.cluster.replica("node-0").start(never_signed=False)
    validator.cluster.replica("node-0").wait_healthy(READY_SECONDS)
    validator.wait_for("a signature on the chain", lambda: (validator.status()["on_chain"] or {}).get("signed"))
    chain.grow(2)
    assert "old signer" not in validator.run("status").stdout

    renewed = validator.run("cluster", "renew-guard", "node-0", "--yes")
    assert renewed.returncode == 0, renewed.stderr
    validator.wait_for("a healthy status", lambda: validator.status()["code"] in _HEALTHY)
    assert validator.status()["on_chain"]["window"] == 30


@pytest.mark.parametrize("home_setup", [HomeSetup.CLUSTER_INIT, HomeSetup.SHARES], ids=["whole-key", "shares"])
def test_status_matches_chain_through_outage_jail_rotation_and_tombstone(chain, ended, figure, home_setup):
    validator = signing_validator(chain, ended, home_setup=home_setup)
    signed_with_first_key = chain.height() - 1
    with sampled(validator) as samples:
        _outage(validator)
        _jail_and_unjail(validator)
        _rotation(validator)
        chain.report_double_sign(signed_with_first_key)
        _tombstone(validator)
    figure(assert_agreement(chain, samples))
    history = validator.run("history").stdout
    assert re.findall(r"JAILED|Unjailed|TOMBSTONED", history) == ["JAILED", "Unjailed", "TOMBSTONED"]


def _outage(validator):
    validator.stop_majority()
    validator.chain.grow(4)
    assert re.search(r"checked .* ago\n.*can miss \d+ more without being jailed", validator.run("status").stdout)
    validator.start()
    validator.wait_until_signing()


def _jail_and_unjail(validator):
    chain = validator.chain
    validator.stop_majority()
    validator.wait_until_shown("is_jailed")
    assert validator.run("status").stdout.startswith("JAILED, and the replicas cannot sign")
    validator.start()
    until = datetime.fromisoformat(chain.signing_info(chain.height())[0]["jailed_until"]).timestamp()
    assert 0 <= validator.metric("cmkms_jailed_until_seconds") - until <= 1
    time.sleep(max(0.0, until - time.time()))
    chain.grow(2)
    _assert_reported(validator, "Jailed")
    assert "tx slashing unjail" in validator.run("status").stdout
    assert "does not allow it to rotate" in validator.run("key", "rotate", "--yes").stderr

    chain.send("slashing", "unjail")
    validator.wait_until_signing()
    chain.grow(_TOLERANCE)
    assert validator.run("status", "--check").returncode == 0


def _rotation(validator):
    chain = validator.chain
    old_address = validator.address
    new = json.loads(
        run_cmkms("key", "rotate", "--output=json", "--yes", f"--home={validator.cluster.homes['node-0']}")
    )
    before = chain.record(chain.height()).missed
    chain.send("staking", "rotate-cons-pub-key", json.dumps(new["pub_key"]))
    validator.address = new["address"]
    validator.wait_until_signing()
    chain.grow(_TOLERANCE)
    assert chain.record(chain.height()).missed <= before
    assert (validator.status()["address"], validator.status()["code"] in _HEALTHY) == (new["address"], True)
    assert chain.ours.ask("status")["validator_info"]["address"] == old_address


def _tombstone(validator):
    validator.wait_until_shown("is_tombstoned")
    validator.chain.grow(_TOLERANCE)
    _assert_reported(validator, "Tombstoned")
    assert validator.metric("cmkms_tombstoned") == 1
    assert "slashing unjail" not in validator.run("status").stdout


def _assert_reported(validator, word):
    assert validator.run("status").stdout.startswith(word.upper())
    assert f"<h1>{word}</h1>" in validator.get("/").text
    assert validator.metric("cmkms_jailed") == 1
    assert re.search(f"validator (is|was) {word.lower()}", validator.run("doctor").stdout)
    checked = validator.run("status", "--check")
    assert (checked.returncode, checked.stderr.partition(":")[0]) == (1, word.upper())
    assert validator.get("/readyz").status_code == 200
