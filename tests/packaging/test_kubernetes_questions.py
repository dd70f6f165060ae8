"""What the Kubernetes scripts conclude from a replica's status, before they stop a replica or a node."""

import importlib.util
import json
from urllib.parse import parse_qs, urlsplit

import pytest

from cmkms.diagnosis.checks import restart_obstacles
from cmkms.monitoring.status import status_json
from cmkms.problems import Verbatim, guards, inclusion
from tests.support.packaging.kubernetes_readme import RECIPE
from tests.support.states import SPARE, STATES, Cluster

FIRST = "validator"
SECOND = "validator-2"
GALLERY = {name: apply for states in STATES.values() for name, apply in states.items()}


@pytest.fixture
def ask():
    """Return a function that puts a question to a replica with the given status, and returns the answer."""
    spec = importlib.util.spec_from_file_location("questions", RECIPE / "questions.py")
    questions = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(questions)

    def ask(cluster, *question):
        status = cluster.status()

        def get(path):
            if path == "/status":
                # The second name has its namespace, as a name may have in validator_addr.
                return 200, status_json(status).replace("10.0.0.20", FIRST).replace("10.0.0.21", f"{SECOND}.validators")
            (chain,) = parse_qs(urlsplit(path).query)["chain"]
            reasons = restart_obstacles(status.only(chain))
            return 503 if reasons else 200, "\n".join(reasons)

        questions.get = get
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


def test_either_of_two_voting_nodes_may_stop_and_so_may_an_only_node(ask):
    assert [ask(two_nodes(), "node-may-stop", node) for node in (FIRST, SECOND)] == ["yes", "yes"]
    assert ask(Cluster(), "node-may-stop", FIRST) == "yes"


def test_only_the_broken_node_may_stop(ask):
    cluster = Cluster().node("away", SPARE).warn(inclusion.SpareNodeDown(SPARE))
    assert ask(cluster, "node-may-stop", SECOND) == "yes"
    assert "the other node is not voting" in ask(cluster, "node-may-stop", FIRST)
    assert (ask(cluster, "node-votes", FIRST), ask(cluster, "node-votes", SECOND)) == (
        "yes",
        f"cosmoshub-4: {SECOND} is not voting",
    )


def test_node_does_not_stop_while_the_other_is_in_a_crash_loop(ask):
    assert SECOND in ask(two_nodes().warn(inclusion.SpareNodeUnsteady(SPARE)), "node-may-stop", FIRST)


def test_node_that_the_replicas_do_not_dial_is_not_restarted(ask):
    assert f"validator_addr does not list {SECOND}" in ask(Cluster(), "node-may-stop", SECOND)
