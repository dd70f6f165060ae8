"""Check the remedies in docs/reference/TROUBLESHOOTING.md against a real cluster.

Each test causes a problem, checks that it is reported as documented, and fixes it with the documented command.
"""

import asyncio
import re
import shutil
import time
from contextlib import ExitStack, closing

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.roster_id import Member
from cmkms.problems.manual import entries, pattern
from cmkms.replica.replica import HEARTBEAT_SECONDS
from judge.errors import RemoteSignerError
from judge.signer_process import SignerProcessError
from tests.support.guard_homes import open_offline
from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.read_only_commands import is_read_only
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote
from tests.support.screens import unwrapped

pytestmark = [pytest.mark.timeout(300)]

THREE = ("node-0", "node-1", "node-2")
_COMMANDS = re.compile(r"`(?:sudo )?((?:cmkms|systemctl) [^`]+)`")
_ADVISED = re.compile(rf"{_COMMANDS.pattern}(?: on (node-\d(?: and node-\d)*))?")


def disable(machines):
    machines.stop("node-2")
    (machines["node-2"].home / "data" / CHAIN / "fuse.json").write_text('{"reason": "the disk failed", "since": 0}')
    machines.start("node-2")


def lose(machines):
    machines.stop("node-2")
    (machines["node-2"].home / "data" / CHAIN / "guard").unlink()
    machines.start("node-2")


def give_up(machines):
    machines.stop("node-2")
    machines["node-2"].run("guard", "replace", CHAIN, "--confirm", CHAIN)
    machines.start("node-2")


def put_back(machines):
    guard = machines["node-2"].home / "data" / CHAIN / "guard"
    before = guard.read_bytes()
    seen = set()
    while len(seen) < 5:  # Wait for the chain to advance.
        seen.add(guard.read_bytes())
    time.sleep(5 * HEARTBEAT_SECONDS)  # The replica signs a statement of its guard's progress at each heartbeat.
    machines.stop("node-2")
    guard.write_bytes(before)
    machines.start("node-2")


def spoil(machines):
    machines.stop("node-2")
    guard = machines["node-2"].home / "data" / CHAIN / "guard"
    guard.write_bytes(b"spoilt" * (guard.stat().st_size // 6))
    machines.start("node-2")


def stop_two(machines):
    machines["node-1"].kill()
    machines["node-2"].kill()


def arrive(machines):
    machines.make("new")
    machines["new"].write_peer([machines["new"].line, machines["node-0"].line.partition("#")[0]])
    machines.start("new")


def come_back(machines):
    """Replace a host under the same ID, then start the old one again."""
    machines["node-2"].kill()
    machines.make("other", replica_id="node-2")
    machines["other"].write_peer([machines["other"].line, machines["node-0"].line.partition("#")[0]])
    machines.start("other")
    machines["node-0"].run("cluster", "add", "--yes", machines["other"].line)
    machines.start("node-2")


def remove(machines):
    machines["node-0"].run("cluster", "remove", "--yes", "node-2")


TROUBLES = {
    "… of … replicas are needed to sign": (stop_two, "node-0", ("node-1", "node-2")),
    "its guard is disabled": (disable, "node-0", ("node-2",)),
    "the guard for chain … is lost": (lose, "node-0", ("node-2",)),
    "its guard is new and not yet a member": (give_up, "node-0", ("node-2",)),
    "this guard was rolled back": (put_back, "node-2", ("node-2",)),
    "the guard file … cannot be trusted": (spoil, "node-0", ("node-2",)),
    "this host is not known to …": (arrive, "new", ("node-0",)),
    "closed the connection before sending a hello": (arrive, "new", ("node-0",)),
    "was removed from … and no longer signs for it": (remove, "node-2", ("node-2",)),
    "this host has been replaced or removed": (come_back, "node-2", ("node-2",)),
}
"""For each message: the function that causes it, the host that reports it and the hosts that run the remedy."""


def entry_of(quote):
    return next(entry for entry in entries() if quote in entry.quotes)


def named(quote):
    """Return the test parameter for a message. All but the first three are marked slow."""
    is_daily = quote in [*TROUBLES][:3]
    return pytest.param(quote, id=entry_of(quote).code, marks=[] if is_daily else pytest.mark.slow)


@pytest.mark.parametrize("quote", [named(quote) for quote in TROUBLES])
async def test_problem_is_reported_and_fixed_by_its_remedy(operator, quote):
    bring_about, where, there = TROUBLES[quote]
    machines = operator.machines
    await operator.found(*THREE)
    await asyncio.to_thread(bring_about, machines)

    def reported():
        try:
            return re.search(pattern(quote.strip("… ")), unwrapped(machines[where].run("status"))) is not None
        except SignerProcessError:
            return False  # That replica is not running.

    await eventually(reported, machines.logs, READY)
    command = _COMMANDS.search(entry_of(quote).remedy)[1]
    for name in there:
        await asyncio.to_thread(type_it, machines, name, command)
    await eventually(lambda: not reported(), machines.logs, READY)
    await operator.the_chain_goes_on()


FOLLOWED = {
    "one is stopped": (lambda machines: machines["node-2"].kill(), "systemctl start"),
    "two are": (stop_two, "systemctl start"),
    "a guard": (disable, "cmkms cluster"),
}
"""For each problem: the function that causes it and the start of the command that `status` should advise."""


@pytest.mark.parametrize("trouble", FOLLOWED)
async def test_command_advised_by_status_fixes_the_problem(operator, trouble):
    machines = operator.machines
    await operator.found(*THREE)
    bring_about, begins = FOLLOWED[trouble]
    await asyncio.to_thread(bring_about, machines)

    def advised():
        said = re.search(r"What to do: (.*)", unwrapped(machines["node-0"].run("status")))
        found = _ADVISED.findall(said[1]) if said else []
        return [(command, names) for command, names in found if not is_read_only(command.split()[1:])]

    await eventually(lambda: any(found.startswith(begins) for found, _ in advised()), machines.logs, READY)
    for command, names in advised():
        for name in names.split(" and "):
            await asyncio.to_thread(type_it, machines, name or "node-0", command)
    await eventually(lambda: not advised(), machines.logs, READY)
    await operator.the_chain_goes_on()


async def test_recreated_home_is_admitted_by_the_advised_command(operator):
    machines = operator.machines
    await operator.found(*THREE)
    machines["node-2"].kill()
    await asyncio.to_thread(machines.make, "new", replica_id="node-2")
    machines["new"].write_peer([machines[name].line for name in ("node-0", "node-1", "new")])
    for name in THREE[:2]:
        await asyncio.to_thread(machines.stop, name)
    await asyncio.to_thread(machines.write_peer, ("node-0", "node-1", "new"), on=THREE[:2])
    machines.start("node-0", "node-1", "new")

    def advised():
        try:
            return "its home was recreated" in unwrapped(machines["node-0"].run("status"))
        except SignerProcessError:
            return False  # The replica is still starting.

    await eventually(advised, machines.logs, READY)
    assert "renew-guard" not in unwrapped(machines["node-0"].run("status"))
    await asyncio.to_thread(type_it, machines, "node-0", "cmkms cluster add LINE")
    await eventually(lambda: not advised(), machines.logs, READY)
    await operator.the_chain_goes_on()


async def test_wrong_port_in_peer_line_of_new_host_is_reported(operator):
    machines = operator.machines
    await operator.found("node-0")
    await asyncio.to_thread(machines.make, "p")  # the replica with the lower ID dials
    port = free_port()
    new = machines["p"]
    new.write_peer([new.line, machines["node-0"].line.partition("#")[0]])
    machines.start("p")
    wrong = new.line.replace(new.raft_addr, f"127.0.0.1:{port}")
    with pytest.raises(SignerProcessError, match=rf"timed out.*nothing is listening on 127\.0\.0\.1:{port}"):
        await asyncio.to_thread(machines["node-0"].run, "cluster", "add", wrong, "--yes", "--timeout", "5")


@pytest.mark.slow
async def test_split_names_the_command_that_approves_a_new_member(operator):
    await operator.found(*THREE[:2])
    await operator.add("node-0", "node-2")
    machine = operator.machines["node-1"]
    split = ("cluster", "change", "--shares", "--yes")
    with pytest.raises(SignerProcessError, match="node-1 has not approved node-2") as refused:
        await asyncio.to_thread(machine.run, *split)
    for command, name in re.findall(r"`cmkms (cluster add [^`]+?)(?: --home \S+)?` on .*(node-\d)", str(refused.value)):
        await asyncio.to_thread(operator.machines[name].run, *command.split(), "--yes")
    await operator.the_chain_goes_on()
    assert "node-0, node-1, node-2 will each get a share" in await asyncio.to_thread(machine.run, *split, "--plan")


def type_it(machines, name, command):
    if command.startswith("systemctl start"):
        machines.start(name)
    elif command.startswith("systemctl disable"):
        machines.stop(name)
    else:
        line = machines["new"].line if "LINE" in command else ""
        words = re.sub("ID|REPLICA", name, command).replace("LINE", line).split()
        machines[name].run(*words[1:], "--yes")


@pytest.mark.slow
async def test_new_cluster_resumes_signing_after_majority_of_guards_is_lost(operator):
    machines = operator.machines
    new = ("new-0", "new-1", "new-2")
    await operator.found(*THREE)
    for name in THREE:
        machines[name].kill()
    await asyncio.to_thread(machines.make, *new)
    await asyncio.to_thread(machines.write_peer, new, on=new)
    machines.start(*new)
    # This is the only validator, so the chain is halted at the next height.
    words = ("--above", str(operator.height), "--yes", "--confirm", CHAIN)
    await asyncio.to_thread(machines["new-0"].run, "cluster", "activate", *words)
    with pytest.raises(RemoteSignerError, match="is skipped"):
        await operator.the_chain_goes_on()
    words = (CHAIN, str(operator.height + 1), "--confirm", CHAIN)
    await asyncio.to_thread(machines["new-0"].run, "chain", "allow-height", *words)
    operator.resume()
    await operator.the_chain_goes_on()


async def run(replica, *words):
    return await asyncio.to_thread(replica.command, *words, "--home", str(replica.home))


async def status_shows(replica, text, *, is_shown=True):
    """Wait until `text` appears in the output of `cmkms status`, or disappears from it."""

    def status():
        return unwrapped(replica.command("status", "--home", str(replica.home)))

    await eventually(replica.status, replica.log_tail, READY)
    await eventually(lambda: (text in status()) == is_shown, status, READY)


@pytest.mark.slow
async def test_third_replica_lets_the_cluster_tolerate_a_failure(operator):
    machines = operator.machines
    warning = "signing will stop if one more replica fails"
    await operator.found(*THREE[:2])
    await status_shows(machines["node-0"], warning)
    await operator.add("node-0", "node-2")
    await status_shows(machines["node-0"], warning, is_shown=False)
    machines["node-1"].kill()
    await operator.the_chain_goes_on()


@pytest.mark.slow
async def test_recreated_peer_is_accepted_once_its_old_identity_is_forgotten(operator):
    machines = operator.machines
    names = THREE[:2]
    for name in names:
        await asyncio.to_thread(machines.make, name)
    kept, recreated = (machines[name] for name in names)
    unpinned = [machine.line.partition("#")[0] for machine in (kept, recreated)]
    for machine in (kept, recreated):
        machine.write_peer(unpinned)
    machines.start(*names)
    await eventually(lambda: kept.sees_all, machines.logs, READY)
    recreated.kill()
    shutil.rmtree(recreated.home)
    await asyncio.to_thread(recreated.initialize, kept.key_file)
    recreated.write_peer(unpinned)
    machines.start("node-1")
    await status_shows(kept, "the identity of node-1 has changed")

    await run(kept, "identity", "forget", "node-1")
    await eventually(lambda: kept.sees_all, machines.logs, READY)
    operator.begin(kept.pub_key())
    await operator.run("node-0", "activate", "--never-signed")


def interrupt_activation(cluster):
    """Leave the homes as if all replicas had crashed just after node-0's guard was bound to an activation."""
    with ExitStack() as stack:
        guards = []
        members = []
        for home in cluster.homes.values():
            files = Operator(home).loaded().files
            guards.append(guard := stack.enter_context(closing(open_offline(files, Disk()))))
            members.append(Member(id=files.member_id, identity=files.identity, file_id=guard.record.file_id))
        guards[0].bind(tuple(members), NEVER_SIGNED)


@pytest.mark.slow
async def test_activation_that_lost_a_guard_completes_after_it_is_restarted(unborn, node):
    bound = unborn.replica("node-0")
    interrupt_activation(unborn)
    shutil.rmtree(unborn.homes["node-2"] / "data" / CHAIN)
    unborn.start_all()
    await status_shows(bound, "the activation cannot complete")
    await status_shows(bound, "Stop node-0, run")

    await asyncio.to_thread(bound.terminate)
    await run(bound, "cluster", "retry-activation", "--restart", "--confirm", CHAIN)
    bound.start(never_signed=True)
    await asyncio.to_thread(unborn.wait_ready, READY)
    await signed(node, vote(1))


@pytest.mark.slow
async def test_replica_that_lacks_a_chain_signs_for_it_once_it_is_added(cluster, node):
    first = cluster.replica("node-0")
    lacking = cluster.replica("node-2")
    key = ("--key", str(lacking.key_file))
    await signed(node, vote(1))
    # A replica's only chain cannot be removed.
    await run(lacking, "chain", "add", "other-1", "--validator-addr", "tcp://127.0.0.1:1", *key)
    await run(lacking, "chain", "remove", CHAIN, "--yes")
    await status_shows(first, "it does not serve this chain")

    await run(lacking, "chain", "add", CHAIN, "--validator-addr", node.address, *key)
    await status_shows(first, "it does not serve this chain", is_shown=False)
    await signed(node, vote(2))
    cluster.kill("node-1")
    await signed(node, vote(3))
