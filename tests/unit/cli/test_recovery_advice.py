"""Recovery advice: for every guard problem, following the suggested commands makes the replica start again."""

import re
import shlex
import shutil
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from cmkms.core.errors import OperatorError
from cmkms.core.guard.activation_marker import read_expected_guard
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.guard.roster_id import Member, first_roster
from cmkms.core.membership.files import store_promise_record
from cmkms.core.votes.hrs import HRS, Step
from cmkms.keys.state_file import SignState, render_state
from cmkms.replica.home.guard_opening import new_record, recovery_hint
from tests.support.guard_homes import (
    ACTIVATED,
    JOINS,
    UNBORN,
    all_bound,
    have_voted,
    kind_of,
    open_alone,
    open_offline,
    vote_of,
)
from tests.support.node_rpc import node as rpc_of_a_node
from tests.support.operator import CHAIN

DISK = Disk()
ALONE = ("node-0",)
TOGETHER = ("node-0", "node-1", "node-2")
OTHERS = (Member("node-1", b"1" * 32, b"1" * 16), Member("node-2", b"2" * 32, b"2" * 16))
MOST_STEPS = 4
"""Upper bound on recovery steps, which detects circular advice. Restoring a peer list takes an extra step."""


def set_peers(operator, members):
    """Write a peer list of `members` to the configuration."""
    file = operator.config_file
    peers = ", ".join(f'"{member}=127.0.0.1:943{member[-1]}"' for member in members)
    file.write_text(re.sub(r"(?ms)^peer = \[.*?\]$", f"peer = [{peers}]", file.read_text()))
    return operator.loaded().files


def start(operator):
    files = operator.loaded().files
    alone = files.is_standalone
    opened = open_alone(files, DISK, never_signed=not files.state_file.exists()) if alone else open_offline(files, DISK)
    opened.close()
    return opened


def write_alone(files):
    """Write a standalone replica's guard whose activation was started but not completed."""
    record = new_record(files)
    roster_id = first_roster(CHAIN, files.key_hash, files.member(record))
    GuardFile.create(DISK, files.path, replace(record, roster_id=roster_id))


def activated_alone(operator):
    set_peers(operator, ALONE)
    assert kind_of(start(operator)) == ACTIVATED


def begun_alone(operator):
    """Simulate a standalone replica that was killed before its guard became active."""
    files = set_peers(operator, ALONE)
    files.path.parent.mkdir(mode=0o700)
    write_alone(files)


def unbound(operator):
    set_peers(operator, TOGETHER)
    assert kind_of(start(operator)) == UNBORN


def bound(operator, *, armed=False):
    files = set_peers(operator, TOGETHER)
    opened = open_offline(files, DISK)
    assert kind_of(opened) == UNBORN
    guard = opened
    assert guard.record is not None
    members = (Member(files.member_id, files.identity, guard.record.file_id), *OTHERS)
    guard.bind(members, NEVER_SIGNED)
    if armed:
        guard.activate(reported=all_bound(guard))
    guard.close()


def activated_together(operator):
    bound(operator, armed=True)


def left_for_others(operator):
    """Simulate a standalone replica that has been replaced by two others."""
    activated_alone(operator)
    files = set_peers(operator, TOGETHER)
    opened = open_offline(files, DISK)
    assert kind_of(opened) == ACTIVATED
    have_voted(opened, vote_of(files, opened.members, OTHERS))
    opened.close()


def about_to_share(operator):
    """Simulate a standalone replica that proposed new members, none of which ever responded."""
    activated_alone(operator)
    files = set_peers(operator, TOGETHER)
    marker = read_expected_guard(files.home.activation_marker(CHAIN))
    assert marker is not None
    store_promise_record(files, DISK, vote_of(files, marker.members, OTHERS))


def given_up(operator):
    activated_together(operator)
    lost(operator)
    assert operator.at_home("guard", "replace", CHAIN, "--confirm", CHAIN).code == 0
    assert kind_of(start(operator)) == JOINS


def lost(operator):
    shutil.rmtree(operator.loaded().files.path.parent)


def markers_lost(operator):
    """Delete the markers, so that only the guard itself records its membership."""
    files = operator.loaded().files
    files.home.activation_marker(CHAIN).unlink()
    files.founders_file.unlink(missing_ok=True)


def replaced(operator):
    assert operator.at_home("guard", "replace", CHAIN, "--confirm", CHAIN).code == 0


def disabled(operator):
    operator.loaded().files.home.disabled_file(CHAIN).write_text('{"reason": "EIO", "since": 1}')


def exchanged(operator):
    """Put a different guard in place of the activated one."""
    files = operator.loaded().files
    files.path.unlink()
    write_alone(files)


def superseded(operator):
    """Copy in the state file of another signer that has since used the key."""
    operator.loaded().files.state_file.write_bytes(render_state(SignState(HRS(70, 0, Step.PRECOMMIT))))


def shortened(operator):
    set_peers(operator, ALONE)


def grown(operator):
    set_peers(operator, TOGETHER)


TROUBLES = {
    (activated_alone, lost): ACTIVATED,
    (activated_alone, disabled): ACTIVATED,
    (activated_alone, exchanged): ACTIVATED,
    (activated_alone, superseded): ACTIVATED,
    (activated_alone, markers_lost, disabled): ACTIVATED,
    (activated_alone, lost, grown): JOINS,
    (activated_alone, disabled, grown): JOINS,
    (begun_alone, disabled): ACTIVATED,
    (unbound, disabled): UNBORN,
    (bound, disabled): UNBORN,
    (bound, disabled, shortened): UNBORN,
    (bound, shortened): UNBORN,
    (bound, replaced, shortened): UNBORN,
    (activated_together, lost): JOINS,
    (activated_together, disabled): JOINS,
    (activated_together, exchanged): JOINS,
    (activated_together, superseded): ACTIVATED,
    (activated_together, markers_lost, disabled, shortened): JOINS,
    (activated_together, markers_lost, shortened): JOINS,
    (activated_together, lost, shortened): JOINS,
    (activated_together, disabled, shortened): JOINS,
    (left_for_others, lost): JOINS,
    (left_for_others, lost, shortened): JOINS,
    (left_for_others, disabled): JOINS,
    (left_for_others, shortened): JOINS,
    (about_to_share, disabled): JOINS,
    (given_up, disabled): JOINS,
    (given_up, shortened): JOINS,
    (given_up, lost, shortened): JOINS,
    (given_up, disabled, shortened): JOINS,
}
"""Maps a sequence of events to the kind of guard that opens once the operator has followed the advice."""


def named(happened):
    return ", ".join(event.__name__.replace("_", " ") for event in happened)


@dataclass(frozen=True)
class Advice:
    """The instructions in an error message."""

    message: str

    @property
    def command(self):
        """The first command suggested for this home, or an empty list if there is none.

        `cluster renew-guard` is translated to `guard replace`, its equivalent for a stopped replica.
        """
        if found := re.search(r"cmkms cluster renew-guard --home (\S+) ", self.message):
            return ["guard", "replace", "--home", found[1], CHAIN]
        found = re.search(
            r"cmkms ((?:guard replace|cluster retry-activation|state import) --.+?)(?=[`,;(\n]|\. |$)", self.message
        )
        return shlex.split(found[1].replace("HEIGHT", "1000")) if found is not None else []

    def follow(self, operator):
        words = self.command
        lists = re.search(r"[Rr]estore the (?:old )?peer list", self.message) is not None
        # Starting again reports the next problem, whose advice is followed in turn.
        starts = re.search(r"the next start|start (?:the|all) replicas", self.message) is not None
        assert words or lists or starts, f"nothing to do in: {self.message}"
        if lists and "--restart" not in words:
            set_peers(operator, TOGETHER)
        if words:
            confirmed = () if "import" in words else ("--confirm", CHAIN)
            ran = operator.run(*words, *confirmed)
            if ran.code:
                # The command has more information than the original message and gives new advice.
                assert ran.err != self.message, f"{self.message}\n\n{' '.join(words)}"
                Advice(ran.err).follow(operator)


def trouble(operator):
    """Start the replica and return the advice in its error, or None if it starts."""
    try:
        opened = start(operator)
    except OperatorError as error:
        return Advice(str(error))
    return Advice(str(recovery_hint(operator.loaded().files))) if opened.disabled else None


@pytest.mark.parametrize("happened", TROUBLES, ids=named)
def test_following_the_advice_makes_the_replica_start(ready, happened):
    for event in happened:
        event(ready)
    steps = 0
    while (advice := trouble(ready)) is not None:
        advice.follow(ready)
        steps += 1
        assert steps < MOST_STEPS, f"it turns in circles: {advice.message}"
    assert steps
    assert kind_of(start(ready)) == TROUBLES[happened]


@pytest.mark.parametrize("happened", [events for events, ends in TROUBLES.items() if ends is not ACTIVATED], ids=named)
def test_cluster_member_never_gets_a_standalone_guard(ready, happened):
    for event in happened:
        event(ready)
    ran = ready.at_home("guard", "replace", CHAIN, "--above", "1000", "--confirm", CHAIN)
    assert (ran.code, "only for a standalone replica" in ran.err) == (2, True)


def test_new_key_needs_a_new_home(ready):
    ready.activate()
    ready.key_file.unlink()
    assert ready.at_home("key", "generate").code == 0
    ran = ready.at_home("guard", "verify")
    assert (ran.code, "`cmkms init --standalone`" in ran.out, "guard replace" in ran.out) == (1, True, False)
    new = type(ready)(ready.home.with_name("new"))
    assert new.init("--standalone").code == 0
    shutil.copy(ready.key_file, new.key_file)
    new.activate()


def test_guard_is_not_replaced_below_the_chain_height(ready):
    """The disk was lost, and the operator misread the height."""
    ready.activate()
    (ready.home / "data" / CHAIN / "guard").unlink()
    with rpc_of_a_node(chain=CHAIN) as rpc:
        ready.append(f'rpc = "{rpc.name}"\n')
        ran = ready.at_home("guard", "replace", CHAIN, "--above", "10", "--confirm", CHAIN)
        assert (ran.code, "the chain is at height 100" in ran.err) == (2, True)
        assert ready.at_home("guard", "replace", CHAIN, "--above", "100", "--confirm", CHAIN).code == 0
