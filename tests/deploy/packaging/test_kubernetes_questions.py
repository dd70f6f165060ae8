"""What the Kubernetes scripts conclude from a replica's status, before they stop a replica or a node."""

import importlib.util
import json
from subprocess import CompletedProcess
from urllib.parse import parse_qs, urlsplit

import pytest

from cmkms.config.home import Home
from cmkms.diagnosis.checks import restart_obstacles
from cmkms.monitoring.status import status_json
from cmkms.problems import Verbatim, guards
from cmkms.signing.shares.store import KeyMarker, write_key_marker
from tests.support.command_tree import complaint
from tests.support.packaging.kubernetes_readme import RECIPE
from tests.support.states import SPARE, STATES, Cluster

FIRST = "validator"
SECOND = "validator-2"
GALLERY = {name: apply for states in STATES.values() for name, apply in states.items()}


@pytest.fixture
def ask():
    """Return a function that puts a question to a replica with the given status, and returns the answer.

    `wait_error` is what `cmkms cluster wait --without` would report.
    """
    spec = importlib.util.spec_from_file_location("questions", RECIPE / "questions.py")
    questions = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(questions)

    def ask(cluster, *question, wait_error=""):
        status = cluster.status()

        def get(path):
            if path == "/status":
                # The second name has its namespace, as a name may have in validator_addr.
                return 200, status_json(status).replace("10.0.0.20", FIRST).replace("10.0.0.21", f"{SECOND}.validators")
            (chain,) = parse_qs(urlsplit(path).query)["chain"]
            reasons = restart_obstacles(status.only(chain))
            return 503 if reasons else 200, "\n".join(reasons)

        def cmkms(*arguments):
            assert complaint(list(arguments)) == ""
            return CompletedProcess(arguments, 1 if wait_error else 0, "", wait_error)

        questions.get = get
        questions.cmkms = cmkms
        return "\n".join(questions.answer(*question))

    return ask


def two_nodes():
    return Cluster().node("served", SPARE)


@pytest.mark.parametrize("state", GALLERY)
def test_restart_follows_the_readiness_probe_unless_the_chain_is_inactive(ask, state):
    cluster = GALLERY[state](Cluster())
    status = cluster.status()
    is_inactive = all(chain["guard"]["state"] == "unborn" for chain in json.loads(status_json(status))["chains"])
    assert (ask(cluster, "may-restart") == "yes") is (is_inactive or not restart_obstacles(status))


def test_chain_that_is_being_removed_does_not_hold_up_a_restart(ask):
    cluster = Cluster().stop("kms-2")
    assert "kms-2: not connected" in ask(cluster, "may-restart", "another-1")
    assert ask(cluster, "may-restart", "cosmoshub-4") == "yes"


@pytest.mark.parametrize(
    "break_it",
    [
        pytest.param(lambda cluster: cluster.stop("kms-2"), id="offline"),
        pytest.param(lambda cluster: cluster.part("kms-2", guard=guards.HomeIsNew("kms-2")), id="guard"),
        pytest.param(lambda cluster: cluster.part("kms-2", key=Verbatim("its share is lost")), id="key"),
    ],
)
def test_only_the_broken_replica_may_be_stopped(ask, break_it):
    assert ask(Cluster(), "can-do-without", "kms-1") == "yes"
    cluster = break_it(Cluster())
    assert ask(cluster, "can-do-without", "kms-2") == "yes"
    assert "kms-2: " in ask(cluster, "can-do-without", "kms-1")


def test_replica_is_not_stopped_just_after_another_has_started(ask):
    assert "only just started" in ask(Cluster().chain(awaits_block=True), "can-do-without", "kms-1")


def test_one_of_two_nodes_stops_only_if_the_replica_can_do_without_it(ask):
    assert [ask(two_nodes(), "node-may-stop", node) for node in (FIRST, SECOND)] == ["yes", "yes"]
    assert ask(two_nodes(), "node-may-stop", FIRST, wait_error="the other one is down\n") == "the other one is down"


def test_only_node_may_be_restarted(ask):
    assert ask(Cluster(), "node-may-stop", FIRST, wait_error="it is the only node") == "yes"


def test_node_that_is_away_is_not_voting(ask):
    cluster = Cluster().node("away", SPARE)
    assert ask(cluster, "node-votes", FIRST) == "yes"
    assert ask(cluster, "node-votes", SECOND) == f"cosmoshub-4: {SECOND} is not voting"


def test_volume_is_discarded_only_if_both_other_replicas_are_healthy(ask):
    assert ask(Cluster().stop("kms-2"), "can-lose", "kms-2") == "yes"
    assert "kms-2: not connected" in ask(Cluster().stop("kms-2"), "can-lose", "kms-1")
    assert "kms-1: not connected" in ask(Cluster().stop("kms-1").stop("kms-2"), "can-lose", "kms-2")


@pytest.mark.parametrize(
    ("removed", "is_same_key", "erased"),
    [("old-1", True, "data/old-1/share-1"), ("old-1", False, ""), ("cosmoshub-4", True, "")],
    ids=["fork", "last shares of another key", "still served"],
)
def test_shares_are_erased_only_if_another_chain_has_the_key(ask, tmp_path, monkeypatch, removed, is_same_key, erased):
    cluster = Cluster().chain(in_shares=True)
    _, _, key = ask(cluster, "shared-keys").partition(" ")
    monkeypatch.chdir(tmp_path)
    home = Home(tmp_path)
    home.priv_dir.mkdir(mode=0o700)
    write_key_marker(home, removed, KeyMarker(bytes.fromhex(key) if is_same_key else b"another key"))
    home.chain_dir(removed).mkdir(parents=True)
    for name in ("guard", "share-1"):
        (home.chain_dir(removed) / name).touch()
    assert ask(cluster, "redundant-shares", removed) == erased


def test_node_that_the_replicas_do_not_dial_is_not_restarted(ask):
    assert f"validator_addr does not list {SECOND}" in ask(Cluster(), "node-may-stop", SECOND)
