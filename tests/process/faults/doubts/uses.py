"""How each command that changes state is used while the guards have a doubt.

A use runs its commands on one replica and checks that they did their work. It is called three times: twice for the same
replica, and then for another. `run` counts these calls from 0. Afterward, every member must be running again.

Every command must be declared by a use, or be listed in `UNRELATED` or in `tests/support/read_only_commands.py`.
"""

import asyncio
import json
import shutil
from collections.abc import Callable
from dataclasses import dataclass

from tests.process.faults.doubts.starts import CONFIRM, state_file
from tests.support.node_rpc import HEIGHT
from tests.support.standalone_replica import CHAIN, OTHER, SECRET

FAILED = 1
REFUSED = 2
ABOVE = ("--above", HEIGHT)

UNRELATED = {
    "relay": "has no guard, and runs on the node's host",
    **dict.fromkeys(
        (
            *(f"kms-server {name}" for name in ("accept-developer", "dev", "entry", "recover")),
            *(f"kms-client {name}" for name in ("encrypt", "hand-over", "migrate", "release")),
        ),
        "belongs to the secrets service, which signs no votes",
    ),
}
"""The commands that change state, but can neither reach a guard nor write a sign state."""


@dataclass(frozen=True)
class Use:
    """One way to use `commands`, on a cluster of `size` replicas that `cluster init` creates with `flags`."""

    perform: Callable
    commands: tuple[str, ...]
    size: int
    flags: tuple[str, ...]
    confirms: bool
    """Whether the operator states that `HEIGHT` is unsigned, so that the vote must be signed."""
    node_waits: bool
    """Whether the guards are already holding the vote before the first run."""


USES = {}


def use(*commands, size=3, flags=(), confirms=False, node_waits=True):
    def register(perform):
        USES[perform.__name__] = Use(perform, commands, size, flags, confirms, node_waits)
        return perform

    return register


# -------------------------------------------------------------------------------------------------------- confirmations


@use("chain allow-height", confirms=True)
async def allow_height(_site, replica, _run):
    await replica.run("chain", "allow-height", CHAIN, HEIGHT, *CONFIRM)


@use("cluster reset-watermark", confirms=True)
async def reset_watermark(site, _replica, _run):
    words = ("cluster", "reset-watermark", CHAIN, "--to", HEIGHT - 2, *CONFIRM)
    await asyncio.gather(*(member.run(*words) for member in site.members))


@use("chain allow-height")
async def allow_height_while_stopped(_site, replica, _run):
    async with replica.stopped():
        result = await replica.run("chain", "allow-height", CHAIN, HEIGHT, *CONFIRM, expect=FAILED)
    assert "no replica is running" in result.text


@use("cluster reset-watermark")
async def reset_watermark_without_every_approval(_site, replica, _run):
    words = ("cluster", "reset-watermark", CHAIN, "--to", HEIGHT - 2, *CONFIRM, "--timeout", 0)
    result = await replica.run(*words, expect=FAILED)
    assert "your approval is valid" in result.text
    assert replica.guard["height"] == HEIGHT - 1


# ----------------------------------------------------------------------------------------------- activation and custody


@use("cluster activate")
async def activate_again(site, replica, _run):
    for options in ((), ("--from", state_file(site)), ("--never-signed",), ("--above", HEIGHT - 2)):
        result = await replica.run("cluster", "activate", CHAIN, *options, "--yes", *CONFIRM)
        assert "nothing was changed" in result.text
        assert not await site.signs_doubtful_vote()
    assert "too few guards can vote" in result.text


@use("start", "cluster retry-activation")
async def restart_as_a_new_key(_site, replica, _run):
    await replica.stop()
    result = await replica.run("cluster", "retry-activation", "--restart", *CONFIRM, expect=REFUSED)
    assert "already been activated" in result.text
    await replica.start("--never-signed", CHAIN)


@use("state export")
async def export(site, replica, run):
    await site.stop_node()
    assert "Nothing was exported" in (await replica.run("state", "export", expect=REFUSED)).text
    for signer in ("cometbft", "tmkms", "horcrux", "cosmos-kms") if run else ():
        assert "height" in json.loads((await replica.run("state", "export", "--to", signer, *ABOVE)).out)


@use("state export")
async def export_while_stopped(site, replica, _run):
    await site.stop_node()
    async with replica.stopped():
        await replica.run("state", "export", "--to", "tmkms", "--out", path := site.new_output(), expect=REFUSED)
    assert not path.exists()


@use("state export", "cluster activate")
async def export_and_reclaim(site, replica, run):
    if run == 0:
        await site.stop_node()
        await replica.run("state", "export", *ABOVE)
    result = await replica.run("cluster", "activate", CHAIN, "--yes", *CONFIRM)
    assert ("reclaimed the key" if run == 0 else "nothing was changed") in result.text


@use("state import")
async def import_state(site, replica, run):
    (path := site.inputs / "later.json").write_text(json.dumps({"height": str(HEIGHT - 1), "round": 1, "step": 3}))
    async with replica.stopped():
        await replica.run("state", "import", CHAIN, path)
    assert replica.guard["round"] == 1


# ------------------------------------------------------------------------------------------------ membership and guards


@use("init", "cluster add", "identity forget")
async def add_replica(site, replica, run):
    if run != 1:
        new = site.new_replica()
        peers = [f"--peer={member.name}={member.raft_addr}" for member in (new, replica)]
        await site.initialize(new, "--rpc", site.sentry_url, *peers)
        await new.start()
        site.members.append(new)
    new = site.members[-1]
    lines = (await new.run("identity", "show")).out.splitlines()
    await replica.run("cluster", "add", next(line for line in lines if line.startswith(f"{new.name}=")), "--yes")
    assert new.name in replica.guard["members"]
    if run != 1:
        await new.run("identity", "forget", replica.name)


@use("cluster invite")
async def invite(site, replica, run):
    assert "--join cmkms1" in (await replica.run("cluster", "invite")).out


@use("cluster remove", size=5)
async def remove_replica(site, replica, run):
    if run != 1:
        await site.members.pop().stop()
    name = f"kms-{len(site.members)}"
    await replica.run("cluster", "remove", name, "--yes", expect=REFUSED if run == 1 else 0)
    assert name not in replica.guard["members"]


@use("cluster renew-guard")
async def renew_guard(site, replica, run):
    lost_guard = replica.guard_id
    if run != 1:
        async with replica.stopped():
            replica.lose_memory()
            shutil.rmtree(replica.home / "data")
        await site.connected()
    await replica.run("cluster", "renew-guard", replica.name, "--yes")
    await site.until(lambda: replica.trust, "the guard is active")
    assert (replica.guard_id != lost_guard) == (run != 1)


@use("guard replace", "cluster change")
async def replace_guard(site, replica, _run):
    discarded_guard = replica.guard_id
    async with replica.stopped():
        await replica.run("guard", "replace", CHAIN, *CONFIRM)
    await site.connected()
    await site.members[-1].run("cluster", "change", CHAIN, "--yes")
    await site.until(lambda: replica.trust, "the guard is active")
    assert replica.guard_id != discarded_guard


@use("guard replace", size=1)
async def replace_standalone_guard(_site, replica, _run):
    replaced_guard = replica.guard_id
    async with replica.stopped():
        await replica.run("guard", "replace", CHAIN, "--above", HEIGHT - 1, *CONFIRM)
    assert replica.guard_id != replaced_guard


# --------------------------------------------------------------------------------------------------------- routine work


@use("cluster handover", "maintenance on", "maintenance off")
async def maintain(site, replica, _run):
    await replica.run("maintenance", "on", "--for", "1h")
    assert not await site.signs_doubtful_vote()
    await replica.run("cluster", "handover")
    assert not await site.signs_doubtful_vote()
    await replica.run("maintenance", "off")


@use("chain add", "chain remove")
async def remove_and_add_chain(site, replica, run):
    if run != 1:
        await replica.run("chain", "add", OTHER, "--validator-addr", site.unused_addr, "--generate-key")
    await replica.run("chain", "remove", CHAIN, "--yes")
    assert not replica.chain
    key = replica.home / "priv" / "priv_validator_key.json"
    await replica.run("chain", "add", CHAIN, "--validator-addr", site.node_addr, "--key", key, "--rpc", site.sentry_url)


@use("init", "key generate")
async def initialize_again(site, replica, _run):
    assert "already a home" in (await replica.run("init", "--standalone", *site.settings, expect=REFUSED)).text
    assert "exists" in (await replica.run("key", "generate", expect=REFUSED)).text


@use("state export", "cluster init", "import")
async def create_homes_from_an_export(site, replica, _run):
    await site.stop_node()
    await replica.run("state", "export", *ABOVE, "--out", state := site.new_output())
    replicas = [f"--replica={member.name}={member.raft_addr}" for member in site.members]
    for words in (("cluster", "init", "--key", site.key_file, "--state", state), ("import", site.key_file, state)):
        await site.run(*words, *replicas, *site.settings, "--out", site.homes, expect=REFUSED)
        await site.run(*words, *replicas, *site.settings, "--out", homes := site.new_output())
        assert (homes / replica.name / "config.toml").exists()


# ----------------------------------------------------------------------------------------------------------------- keys


async def _start_rotation(site, replica):
    """Create the next key, which is possible only until the guards hold a vote."""
    await replica.run("key", "rotate", "--yes")
    await site.until(lambda: all(len(member.chain["keys"]) > 1 for member in site.members), "all have the new key")


@use("key rotate", "key delete-retired", node_waits=False)
async def rotate_key(site, replica, run):
    if run == 0:
        await _start_rotation(site, replica)
        return
    await replica.run("key", "rotate", "--yes", "--timeout", 0, expect=None)
    if run == 2:
        assert not await site.signs_doubtful_vote()
        await replica.run("key", "rotate", "--abort", "--yes")
        files = set(replica.home.glob("priv/**/*.json"))
        await replica.run("key", "delete-retired", "--discarded", "--yes", *CONFIRM)
        assert files - set(replica.home.glob("priv/**/*.json"))


@use("key rotate", "state export", node_waits=False)
async def export_during_rotation(site, replica, run):
    if run == 0:
        await _start_rotation(site, replica)
    await site.stop_node()
    assert "rotated" in (await replica.run("state", "export", *ABOVE)).text


def _give_passphrase(replica):
    config = replica.home / "config.toml"
    if "\n[encrypted-file]" not in config.read_text():
        (passphrase := replica.home / "priv" / "passphrase").touch(0o600)
        passphrase.write_text(SECRET)
        config.write_text(f'{config.read_text()}\n[encrypted-file]\npassphrase = "file:priv/passphrase"\n')


@use("key move")
async def move_key(_site, replica, _run):
    _give_passphrase(replica)
    await replica.run("key", "move", "--to", "encrypted-file:priv/validator.key")
    assert not (replica.home / "priv" / "priv_validator_key.json").exists()


# ----------------------------------------------------------------------------------------------------------- key shares


@use("shares renew", "shares combine", "shares recovery-key", flags=("--shares",))
async def renew_and_combine_shares(site, replica, _run):
    async def epoch():
        return (await replica.run("shares", "show", "--output", "json")).out

    before = await epoch()
    await replica.run("shares", "renew")
    assert await epoch() != before
    await site.run("shares", "recovery-key", "--out", site.new_output())
    homes = [member.home for member in site.members]
    await site.run("shares", "combine", *homes, "--cmkms", "--out", path := site.new_output())
    assert path.exists()


@use("shares threshold", "shares delete-old", flags=("--shares",))
async def raise_threshold(site, replica, run):
    await asyncio.gather(*(member.run("shares", "threshold", 3, "--why", "a test") for member in site.members))
    assert "3 of 3" in (await replica.run("shares", "show")).out
    if run == 1:
        return  # The first run has deleted this replica's old share.
    is_deletable = False
    async with asyncio.timeout(60):  # The old share can go only once every peer has reported its new one.
        while not is_deletable:
            is_deletable = json.loads((await replica.run("shares", "show", "--json")).out)["keeps_old"]
    await replica.run("shares", "delete-old")


@use("shares seal", "shares rename", flags=("--shares",))
async def seal_and_rename_shares(_site, replica, _run):
    _give_passphrase(replica)
    async with replica.stopped():
        await replica.run("shares", "seal", "--by", "file:priv/passphrase")
        await replica.run("shares", "rename", CHAIN, OTHER)
        await replica.run("shares", "rename", OTHER, CHAIN)
