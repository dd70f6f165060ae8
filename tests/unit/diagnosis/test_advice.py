"""The advice in a status is actionable: it gives a valid command and the host to run it on."""

import pytest

from cmkms.cli.terminal import CommandPrefix, printable
from cmkms.diagnosis.summary import summary
from cmkms.monitoring.health import Participant
from cmkms.problems import Verbatim
from cmkms.problems.guards import Offline, PeerGuardDisabled
from cmkms.problems.host import ConfigUnreadable, RestartNeeded, SettingsNotApplied
from tests.support.command_lines import named_in
from tests.support.statuses import found, judged

PARTS = {
    "offline": (Participant("c", Offline(), is_offline=True), "`sudo systemctl start cmkms` on c"),
    "a new guard": (Participant("c", PeerGuardDisabled("c", "a fault")), "`cmkms cluster renew-guard c` on c"),
    "a key that fails": (Participant("c", key=Verbatim("the token is gone")), "`cmkms key check` on c"),
    "no node": (Participant("c", node=Verbatim("it reaches no node")), "`cmkms doctor` on c"),
    "this replica": (Participant("a", key=Verbatim("the token is gone")), "`cmkms key check`"),
    "nothing": (Participant("c"), "add a replica"),
}


def advised(**changed):
    return summary(judged(found(**changed))).advice


@pytest.mark.parametrize(
    ("problems", "is_restart_advised"),
    [
        ([RestartNeeded()], True),
        ([RestartNeeded(), SettingsNotApplied("testnet-1", Verbatim("no such file"))], False),
        ([ConfigUnreadable(Verbatim("restart this replica"))], False),
    ],
)
def test_restart_is_advised_only_if_the_replica_would_start_again(problems, is_restart_advised):
    text = summary(judged(on_host=problems)).advice
    assert (named_in(text), "systemctl restart" in text) == (["config check"], is_restart_advised)


@pytest.mark.parametrize("finding", ["danger", "obstacle", "notice", "key_notice"])
def test_advice_does_not_depend_on_any_message(finding):
    def worded(text):
        return advised(**{finding: Verbatim(text)})

    assert worded("restart this replica, or run `cmkms cluster activate` on one replica") == worded("reworded")


def test_problem_without_a_remedy_advises_doctor():
    assert named_in(advised(obstacle=Verbatim("an error"))) == ["doctor"]


@pytest.mark.parametrize("lacks", PARTS)
def test_advice_targets_the_affected_replica(lacks):
    part, expected = PARTS[lacks]
    parts = (*(one for one in found().members if one.replica != part.replica), part)
    assert expected in advised(spare=0, members=parts)


@pytest.mark.parametrize(
    "place", ["there", "on kms-2", "on a replica that signs", "prints there", "prints on the new machine"]
)
def test_local_home_is_not_added_to_a_command_for_another_host(monkeypatch, place):
    monkeypatch.setattr(CommandPrefix, "after", " --home /here")
    assert printable(f"run `cmkms doctor` {place}") == f"run `cmkms doctor` {place}"
    assert printable("run `cmkms doctor` on one replica") == "run `cmkms doctor --home /here` on one replica"
