"""The advice in a status is actionable: it gives a valid command and the host to run it on."""

import pytest
from msgspec.structs import replace

from cmkms.cli.terminal import CommandPrefix, printable
from cmkms.diagnosis.verdict import summary
from cmkms.monitoring.chain_health import Code, ReplicaHealth
from cmkms.monitoring.status import ProblemStatus
from cmkms.problems import Verbatim
from cmkms.problems.guards import PeerGuardDisabled
from cmkms.problems.host import ConfigUnreadable, RestartNeeded, SettingsNotApplied
from tests.support.command_lines import named_in
from tests.support.statuses import CHAIN, STATUS

PARTS = {
    "offline": (ReplicaHealth("c", guard="not connected", is_offline=True), "`sudo systemctl start cmkms` on c"),
    "a new guard": (
        ReplicaHealth("c", guard="disabled", remedy=PeerGuardDisabled("c", "a fault").remedy),
        "`cmkms cluster renew-guard c` on c",
    ),
    "a key that fails": (ReplicaHealth("c", key="the token is gone"), "`cmkms key check` on c"),
    "no node": (ReplicaHealth("c", node="it reaches no node"), "`cmkms doctor` on c"),
    "this replica": (ReplicaHealth("a", key="the token is gone"), "`cmkms key check`"),
    "nothing": (ReplicaHealth("c"), "add a replica"),
}


def advised(**changed):
    body = replace(STATUS, chains=(replace(CHAIN, **changed),))
    return summary(body).advice


@pytest.mark.parametrize(
    ("problems", "is_restart_advised"),
    [
        ([RestartNeeded()], True),
        ([RestartNeeded(), SettingsNotApplied("testnet-1", Verbatim("no such file"))], False),
        ([ConfigUnreadable(Verbatim("restart this replica"))], False),
    ],
)
def test_restart_is_advised_only_if_the_replica_would_start_again(problems, is_restart_advised):
    shown = tuple(ProblemStatus(problem.code, problem.remedy, "", problem.instruction) for problem in problems)
    body = replace(STATUS, troubles=tuple(map(str, problems)), problems=shown)
    text = summary(body).advice
    assert (named_in(text), "systemctl restart" in text) == (["config check"], is_restart_advised)


@pytest.mark.parametrize("code", Code)
def test_advice_does_not_depend_on_any_message(code):
    def worded(text):
        return advised(
            code=code, waiting_for=text, alarm=text, notice=text, participants=(ReplicaHealth("c", guard=text),)
        )

    assert worded("restart this replica, or run `cmkms cluster begin` on one replica") == worded("reworded")


def test_status_from_earlier_release_without_remedies_advises_doctor():
    assert named_in(advised(code=Code.NOT_READY, can_sign=False, waiting_for="who signs is being changed")) == [
        "doctor"
    ]


@pytest.mark.parametrize("lacks", PARTS)
def test_advice_targets_the_affected_replica(lacks):
    part, expected = PARTS[lacks]
    parts = (*(one for one in CHAIN.participants if one.replica != part.replica), part)
    assert expected in advised(code=Code.NO_SPARE, spare=0, participants=parts)


@pytest.mark.parametrize(
    "place", ["there", "on kms-2", "on a replica that signs", "prints there", "prints on the new machine"]
)
def test_local_home_is_not_added_to_a_command_for_another_host(monkeypatch, place):
    monkeypatch.setattr(CommandPrefix, "after", " --home /here")
    assert printable(f"run `cmkms doctor` {place}") == f"run `cmkms doctor` {place}"
    assert printable("run `cmkms doctor` on one replica") == "run `cmkms doctor --home /here` on one replica"
