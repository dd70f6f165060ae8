"""Operator actions for the simulated cluster, which send the same control requests as the real commands."""

from contextlib import contextmanager

from msgspec import convert, to_builtins
from msgspec.structs import replace

from cmkms.core.errors import OperatorError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.keys.guard_files import read_home_state
from cmkms.keys.state_file import SignState, initial_watermark, render_state
from cmkms.replica.home.guard_recovery import import_state
from cmkms.replica.key.queries import waiting_for
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.control import operate
from tests.sim.guard.disk import Medium
from tests.support.votes import BLOCK_A, CHAIN, KEY, precommit

CHANGE_SECONDS = 3.0
"""Time allowed for a membership change to activate the last connected member."""


def begin(cluster, name, *, without=(), above=0):
    """Run `cmkms cluster activate` on one replica, starting above `above` or from the newest state file."""
    replica = cluster.process(name).replica
    known = operate(replica, {"do": "known", "chain": CHAIN})
    states = [convert(state, InitialWatermark) for state in known["found"].values()]
    states = [
        state for state in (*states, *map(_state_of, cluster.hosts.values())) if state.kind is WatermarkKind.STATE
    ]
    if above:
        states = [InitialWatermark(WatermarkKind.STATE, end_of(above))]
    if not states:
        return {"ok": False, "why": "nobody knows where the key stands"}
    members = [member for member in known["members"] if member not in without]
    initial = to_builtins(max(states, key=lambda state: state.hrs))
    return operate(replica, {"do": "begin", "chain": CHAIN, "initial": initial, "members": members})


def begin_as_told(cluster):
    """Run `cmkms cluster activate` if a replica's status asks for it."""
    for process in cluster.running:
        remedy = getattr(waiting_for(process.open_key), "remedy", None)
        if remedy is not None and remedy.command[:3] == ("cmkms", "cluster", "activate"):
            reported = []
            process.run(lambda name=process.host.name, reported=reported: reported.append(begin(cluster, name)["ok"]))
            if reported != [False]:
                return


def _state_of(host):
    try:
        state = read_home_state(host.files)
    except OperatorError:
        return UNKNOWN  # the file is incomplete
    return UNKNOWN if state is None else initial_watermark(state)


def give_up_guard(host, chain=CHAIN):
    """Put a cluster member's home in the state that `cmkms guard replace` leaves it in."""
    home = host.home
    files = replace(host.files, key_id=chain)
    if host.disk.exists(files.path):
        host.disk.mark_lost(files.path)
    files.joins_file.parent.mkdir(mode=0o700, exist_ok=True)
    files.joins_file.write_bytes(b"{}")
    for path in (home.disabled_file(chain), home.activation_marker(chain), files.rosters_file):
        path.unlink(missing_ok=True)


def empty_home(host):
    """Reset a home to the state after `cmkms init` on an empty volume: no guard, marker or signature."""
    if host.disk.exists(host.files.path):
        host.disk.mark_lost(host.files.path)
    home = host.home
    files = host.files
    kept = (
        home.activation_marker(CHAIN),
        files.founders_file,
        files.rosters_file,
        home.last_issued_file(CHAIN),
        home.disabled_file(CHAIN),
    )
    for path in kept:
        path.unlink(missing_ok=True)


def copy_state(host, height, block=BLOCK_A):
    """Install another signer's state file with a precommit at `height`, and return its sign-bytes."""
    _, sign_bytes = hrs_and_sign_bytes(precommit(height, block=block))
    state = SignState(HRS(height, 0, Step.PRECOMMIT), sign_bytes, KEY.sign(sign_bytes), 0)
    host.files.state_file.write_bytes(render_state(state))
    return sign_bytes


def write_state(host, height):
    """Write a state file with a height but no signature, as an operator might by hand."""
    host.files.state_file.write_bytes(render_state(SignState(HRS(height, 0, Step.PRECOMMIT))))


@contextmanager
def home_alone(host):
    """Yield a stopped replica's files as a standalone home, for offline commands.

    The guard is moved from the simulated disk to a real file for the duration.
    """
    assert host.process is None
    media = host.disk.media
    path = host.files.path
    if path in media:
        path.write_bytes(media.pop(path).platter)
        path.chmod(0o600)
    yield replace(host.files, members=(host.name,))
    data = path.read_bytes()
    path.unlink()
    media[path] = Medium(bytearray(data), bytearray(data))


def import_state_file(cluster, host):
    """Stop the replica, run `cmkms state import` with the file in its home, and start it again."""
    cluster.kill(host.name)
    with home_alone(host) as files:
        import_state(replace(files, members=host.names), Disk(), files.state_file)
    cluster.start(host.name)
    cluster.run(1)


def leave_a_vote(cluster, height):
    """Kill all replicas after a request that only the leader's guard has accepted."""
    leader = cluster.leader
    node = cluster.sentries[0]
    node.connect(leader)
    assert cluster.ask(precommit(height - 1)).signed
    cluster.run(1.5)
    cluster.links.block((leader, name) for name in cluster.others)
    node.ask(precommit(height))
    cluster.run(0.01)
    cluster.kill(*cluster.hosts)
    node.give_up()


def renew_guard(cluster, name):
    """Stop a replica, replace its guard and restart it."""
    cluster.kill(name)
    give_up_guard(cluster.hosts[name])
    cluster.start(name)
    cluster.run(1)


def change(cluster, driver, *members):
    """Run `cmkms cluster change` on `driver` and allow time for it to finish. `members` defaults to all hosts."""
    begin_change(cluster, driver, *members)
    cluster.run(CHANGE_SECONDS)


def begin_change(cluster, driver, *members):
    """Start `cmkms cluster change` and assert that it is accepted, without waiting for it to finish."""
    _asked(try_to_change(cluster, driver, *members))


def try_to_change(cluster, driver, *members):
    """Start `cmkms cluster change` and return the reply, which may be a refusal."""
    planned = plan(cluster, driver, *members)
    if not planned["ok"]:
        return planned
    cluster.judge.allow_members(planned["members"])
    request = {"do": "change", "chain": CHAIN, "members": list(members or cluster.hosts)}
    return operate(cluster.process(driver).replica, {**request, "from": planned["from"]})


def plan(cluster, driver, *members):
    """Run `cmkms cluster change --plan` on `driver`. `members` defaults to all hosts."""
    request = {"do": "plan", "chain": CHAIN, "members": list(members or cluster.hosts)}
    return operate(cluster.process(driver).replica, request)


def lower(cluster, *names, height=0):
    """Run `cmkms cluster reset-watermark --to HEIGHT` on these replicas (default: all)."""
    for process in [cluster.process(name) for name in names] or cluster.running:
        request = {"chain": CHAIN, "lower_to": height}
        plan = _asked(operate(process.replica, {"do": "plan", **request}))
        cluster.judge.expect_anew(height)
        _asked(operate(process.replica, {"do": "change", "from": plan["from"], **request}))


def _asked(answer):
    assert answer["ok"], answer
    return answer
