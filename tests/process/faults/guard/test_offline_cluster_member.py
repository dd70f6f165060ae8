"""Offline guard operations on a cluster member: restarting activation, import, export, inspect and replace."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.decide import Accepted
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.roster import Watermark
from cmkms.core.guard.roster_id import NO_ROSTER, Member
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.guard_files import set_state_file_aside
from cmkms.keys.state_file import SignState, initial_watermark
from cmkms.problems.guards import OneGuardOfSeveral
from cmkms.problems.membership import GuardAwaitsMembers, GuardNotActivated, Inactive
from cmkms.replica.home.guard_opening import inspect_guard
from cmkms.replica.home.guard_recovery import (
    explain_limits,
    give_up_guard,
    import_state,
    plan_replacement,
    restart_activation,
)
from tests.process.faults.guard.homes import DISK, STORED, ask, exported, state_file
from tests.support.guard_homes import ACTIVATED, JOINS, UNBORN, all_bound, kind_of, open_alone, open_offline, vote_of
from tests.support.guard_records import (
    CHAIN,
    CLOCKS,
    IDENTITY,
    hrs,
    make_guard_files,
    put_state,
    signed,
)

MEMBERS = ("node-0", "node-1", "node-2")


@pytest.fixture
def files(tmp_path):
    return make_guard_files(tmp_path, members=MEMBERS)


def opened_as(kind, files):
    """Open the guard as a context manager, asserting that it is of the expected kind."""
    guard = open_offline(files, DISK, clocks=CLOCKS)
    assert kind_of(guard) == kind
    return closing(guard)


def founders(guard):
    others = (Member(name, name.encode().ljust(32), name.encode().ljust(16)) for name in MEMBERS[1:])
    return (Member("node-0", IDENTITY, guard.record.file_id), *others)


def bind(guard, at=NEVER, sign_bytes=None):
    members = founders(guard)
    guard.bind(members, initial_watermark(SignState(at, sign_bytes)) if at != NEVER else NEVER_SIGNED)
    return members


def be_activated(files, at=NEVER, sign_bytes=None):
    with opened_as(UNBORN, files) as opened:
        members = bind(opened, at, sign_bytes)
        opened.activate(reported=all_bound(opened))
        set_state_file_aside(files, DISK, opened.record)
        return members


def begin(files, *, bound=False):
    """Start an activation and return the guard's file ID."""
    with opened_as(UNBORN, files) as opened:
        if bound:
            bind(opened)
        return opened.record.file_id


class TestRestartActivation:
    @pytest.mark.parametrize("bound", [False, True])
    def test_next_start_gets_new_file_id_and_old_file_is_kept(self, files, bound):
        old = begin(files, bound=bound)
        content = files.path.read_bytes()
        aside = restart_activation(files, DISK)
        assert aside.read_bytes() == content
        assert begin(files) != old
        with opened_as(UNBORN, files) as opened:
            assert opened.record.roster_id == NO_ROSTER

    def test_active_guard_is_never_recreated(self, files):
        be_activated(files)
        with pytest.raises(
            GuardRefusedError, match=r"already been activated.*never start over.*cmkms cluster renew-guard"
        ):
            restart_activation(files, DISK)
        files.home.activation_marker(CHAIN).unlink()
        with pytest.raises(GuardRefusedError, match="never start over"):
            restart_activation(files, DISK)
        assert files.path.exists()

    def test_guard_killed_while_joining_is_kept(self, files):
        """The other members have already signed, so a fresh activation would start below their watermark."""
        with opened_as(UNBORN, files) as opened:
            mine = Member(files.member_id, files.identity, opened.record.file_id)
            others = tuple(Member(name, name.encode() * 5, bytes(16)) for name in ("node-7", "node-8"))
            roster = vote_of(files, others, (mine,)).voted.choice.roster
            opened._enter(roster, Watermark(hrs(50, 0, 3)))
        with pytest.raises(GuardRefusedError, match="is joining the cluster"):
            restart_activation(files, DISK)
        assert files.path.exists()


class TestPeerListDoesNotChangeMembership:
    def test_standalone_guard_stays_standalone_when_peers_are_added(self, files):
        open_alone(replace(files, members=("node-0",)), DISK, never_signed=True, clocks=CLOCKS).close()
        for _ in ("with its marker", "without"):
            assert self.members_of(files) == ("node-0",)
            files.home.activation_marker(CHAIN).unlink()

    @pytest.mark.parametrize(
        "now",
        [("node-0", "node-1"), ("node-0", "node-1", "node-3"), (*MEMBERS, "node-3", "node-4"), MEMBERS[::-1]],
        ids=["fewer", "others", "more", "another order"],
    )
    def test_members_are_unchanged_by_a_different_peer_list(self, files, now):
        """The roster determines the members, regardless of the peer list."""
        be_activated(files)
        assert self.members_of(replace(files, members=now)) == MEMBERS

    def members_of(self, files):
        with opened_as(ACTIVATED, files) as opened:
            return tuple(member.id for member in opened.members)

    def test_cluster_guard_is_refused_when_configured_as_standalone(self, files):
        be_activated(files)
        alone = replace(files, members=("node-0",))
        why = r"contains only node-0, but node-1, node-2 may also sign"
        with pytest.raises(GuardRefusedError, match=f"{why}.*cmkms cluster change"):
            open_offline(alone, DISK, clocks=CLOCKS)
        assert inspect_guard(alone).problems, "`guard verify` must report what a start refuses"
        assert self.members_of(files) == MEMBERS


class TestLostGuard:
    def test_lost_guard_is_not_replaced_at_startup_or_offline(self, files):
        be_activated(files)
        files.path.unlink()
        with pytest.raises(
            GuardRefusedError, match=r"lost.*cmkms cluster renew-guard.*the other replicas keep signing"
        ):
            open_offline(files, DISK)
        with pytest.raises(GuardRefusedError, match="only for a standalone replica"):
            plan_replacement(files, 100)

    def test_replaced_guard_rejoins_after_founding_members_have_left(self, files):
        """The files still list the founding members, but the new guard must join instead of activating with them."""
        be_activated(files)
        files = replace(files, members=("node-0", "node-1", "node-3"))
        give_up_guard(files, DISK)
        with opened_as(JOINS, files):
            pass


class TestImport:
    def test_import_raises_watermark_and_warns_that_a_quorum_decides(self, files):
        members = be_activated(files)
        done = import_state(files, DISK, state_file(files, signed(STORED)))
        assert done.after == hrs(50, 0, 3)
        assert inspect_guard(files).members == tuple(member.id for member in members)
        warning = explain_limits(files)
        assert warning == OneGuardOfSeveral(("node-0", "node-1", "node-2"), 3, 2)


class TestExport:
    def test_export_does_not_sign_accepted_bytes(self, files):
        """This guard accepted the sign-bytes, but a majority may have accepted and signed different ones."""
        be_activated(files)
        with opened_as(ACTIVATED, files) as opened:
            assert ask(opened, STORED) == Accepted(advances=True)
        assert exported(files) == SignState(hrs(50, 0, 3))

    def test_locally_issued_signature_is_exported(self, files):
        put_state(files, signed(STORED))
        be_activated(files, hrs(50, 0, 3), STORED)
        assert exported(files) == signed(STORED)


class TestInspect:
    def test_reports_each_activation_phase(self, files):
        assert (inspect_guard(files).state, inspect_guard(files).problems) == ("missing", (Inactive(),))
        begin(files)
        report = inspect_guard(files)
        assert report.state == "unbound"
        assert report.problems == (GuardNotActivated(files.chain_id),)
        begin(files, bound=True)
        report = inspect_guard(files)
        assert report.state == "bound"
        assert report.problems == (GuardAwaitsMembers(report.record.roster_id),)
