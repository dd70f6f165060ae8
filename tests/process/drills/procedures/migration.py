"""Procedures that move the key to another signer or to new homes, mostly from INSTALL.md."""

import asyncio
import json
import re
import shutil
from dataclasses import replace

from judge.chain import block_id
from judge.signbytes import vote_sign_bytes
from judge.values import MessageType, Time, Vote
from tests.process.drills.checks import settle
from tests.process.drills.homes import KEY_FILE, activate, add_chain_to, create_homes, place_of, restart_in_turn
from tests.process.drills.keys import keep_offline
from tests.process.drills.layout import Custody
from tests.process.drills.outcomes import require
from tests.process.drills.procedures.shares import renew
from tests.process.drills.steps import IN_KMS, SEEDED_KEY, SHARES, WHOLE_KEY, step
from tests.process.drills.terminal import in_turn, together

_BLOCKS_PER_COMMAND = 1000
"""More blocks than the chain commits while one command runs."""


def _in_new_homes(**changes):
    fresh = {"custody": Custody.FILE, "threshold": 0, "pending": None, "discarded": None}
    return lambda layout: replace(layout, **(fresh | changes))


async def _export(site, signer="tmkms", *flags):
    """Stop the node, export the last signed height and return the path of the state file."""
    node = site.main.node
    path = site.new_path("state.json")
    await node.stop()
    words = ("state", "export", *site.chain_argument, "--to", signer, "--out", path, *flags)
    await site.terminal.run(site.any_machine(), *words, done="exists")
    exported = int(json.loads(path.read_text())["height"])
    require(exported >= node.last_vote.height, f"height {exported} was exported, but {node.last_vote.height} is signed")
    return path


async def _reclaim(site):
    layout = site.layout
    words = ("cluster", "activate", site.main.id, "--confirm", site.main.id, "--yes")
    needs_two = layout.in_shares and 2 * layout.quorum > layout.replicas + 1
    await in_turn([site.terminal.run(machine, *words) for machine in site.random.sample(site.machines, 1 + needs_two)])


async def _move_to_new_homes(site, key, *begin_flags, imported=None, prepare=lambda _machine: None):
    """Retire every host and activate all chains on new ones."""
    await together(machine.power_off() for machine in site.machines)
    await create_homes(site, key, imported=imported)
    for machine in site.machines:
        prepare(machine)
    for network in site.networks[1:]:
        await add_chain_to(site, site.machines, network)
    site.main.key = site.relay_key = key
    if site.layout.relay:
        await site.restart_relay(site.machines)
    await site.start_all()
    for network in site.networks:
        await network.node.stop()
        await network.node.start()
        await activate(site, network, *(begin_flags if network is site.main else ()))


@step("state export", "cluster activate")
async def export(site):
    """Export the state and reclaim the key before another signer starts, twice in a row."""
    await _export(site)
    await _reclaim(site)
    # The guards have had no proof since the reclaim, so the operator names a height just ahead of the chain.
    await _export(site, "tmkms", "--above", site.main.chain.height + _BLOCKS_PER_COMMAND)
    await _reclaim(site)
    await site.main.node.start()


@step("state export", "cluster activate", "state import", needs=(WHOLE_KEY, SEEDED_KEY), is_rare=True)
async def other_signer(site):
    """Sign a few blocks with another signer, then move the key back."""
    main = site.main
    path = await _export(site)
    for _ in range(3):
        height = main.chain.height
        voter = bytes.fromhex(main.key.address)
        vote = Vote(MessageType.PRECOMMIT, height, 0, block_id(height, 0), Time.now(), voter)
        main.node.last_vote = replace(vote, signature=main.key.sign(vote_sign_bytes(main.id, vote)))
        main.chain.receive(main.node.last_vote)
        await main.chain.advance(1)
    path.write_text(json.dumps({"height": str(height), "round": "0", "step": 2, "block_id": None}))
    await _reclaim(site)
    for machine in site.machines:
        await machine.stop()
        await site.terminal.run(machine, "state", "import", main.id, path)
        await machine.start()
    await main.node.start()


@step("cluster activate", "import", "state export", needs=(WHOLE_KEY,), then=_in_new_homes(), is_rare=True)
async def import_(site):
    """Export to a node's built-in signer, then import its key and state file into new homes."""
    path = await _export(site, "cometbft")
    await _move_to_new_homes(site, site.main.key, "--from", path, imported=site.main.key.offline_copy)


@step(
    "cluster activate",
    "import",
    "state export",
    needs=(IN_KMS,),
    then=_in_new_homes(custody=Custody.AWS_KMS),
    is_rare=True,
)
async def import_kms(site):
    """Export to cosmos/kms with its key in AWS KMS, then import that configuration into new homes."""
    main = site.main
    home = site.new_path("cosmos-kms")
    name = (await place_of(site, site.any_machine(), main.key)).removeprefix("aws-kms:")
    key = {"chain_ids": [main.id], "backend": "awskms", "key_id": name, **site.aws_kms.server.location}
    chain = {"id": main.id, "state_file": str(await _export(site, "cosmos-kms"))}
    home.mkdir()
    (home / "kms.yaml").write_text(json.dumps({"chains": [chain], "keys": [key]}))
    await _move_to_new_homes(site, main.key, "--from", home, imported=home, prepare=site.aws_kms.admit)


@step("cluster activate", needs=(WHOLE_KEY,), then=_in_new_homes(), is_rare=True)
async def lost_majority(site):
    """Recover from the permanent loss of a majority of guards, using the offline key and new homes."""
    await _move_to_new_homes(site, site.main.key)


@step("cluster activate", "init", "key generate", then=_in_new_homes(combined=False), is_rare=True)
async def foreign_key(site):
    """Switch to a key that was generated elsewhere, which requires new homes."""
    workstation = site.new_machine("workstation", site.directory)
    workstation.home = site.new_path("workstation")
    flags = ("--chain-id", site.main.id, "--validator-addr", site.main.node.address)
    await site.terminal.run(workstation, "init", "--standalone", "--raft-addr", workstation.raft_address, *flags)
    await site.terminal.run(workstation, "key", "generate")
    key = keep_offline(site.directory, json.loads((workstation.home / KEY_FILE).read_text()))
    site.used_addresses.add(key.address)
    site.main.chain.update_validator(key.address)
    await _move_to_new_homes(site, key, "--never-signed")


async def _copy_home(site, machine):
    """Copy the home of a running replica, without its socket and temporary files."""
    skipped = shutil.ignore_patterns("@control", ".*")
    return await asyncio.to_thread(shutil.copytree, machine.home, site.new_path("copy"), ignore=skipped)


async def _combine(site, homes, *flags):
    path = site.new_path("combined.json")
    words = ("shares", "combine", *homes, *site.chain_option, *flags, "--cmkms", "--out", path)
    await site.terminal.run(None, *words, done="exists")
    key = keep_offline(site.directory, json.loads(path.read_text()))
    require(key.public == site.main.key.public, f"the shares combine to {key.address}, which is not the signing key")
    return key


@step(
    "shares combine",
    "state export",
    "cluster activate",
    needs=(SHARES,),
    then=_in_new_homes(combined=True),
    is_rare=True,
)
async def leave_shares(site):
    """Reconstruct the whole key from a threshold of homes, and continue with it in new homes."""
    copies = [await _copy_home(site, machine) for machine in site.random.sample(site.machines, site.layout.quorum)]
    key = await _combine(site, copies)
    path = await _export(site, "cometbft")
    await site.stop_all()
    await _move_to_new_homes(site, key, "--from", path)


@step(
    "shares combine",
    "shares recovery-key",
    "cluster activate",
    needs=(SHARES,),
    then=_in_new_homes(combined=True),
    is_rare=True,
)
async def recover(site):
    """Set up a recovery key, lose all homes but one, and reconstruct the key from that one."""
    path = site.new_path("recovery.key")
    printed = await site.terminal.run(None, "shares", "recovery-key", "--out", path)
    public = re.search("[0-9a-f]{64}", printed.out)[0]

    async def configure(machine):
        machine.configure("shares", "recovery", public)
        machine.edit_config(r'^recovery = ".*"', f'recovery = "{public}"')

    await restart_in_turn(site, configure)
    await settle(site)
    await renew(site)
    await settle(site)
    await site.stop_all()
    await _move_to_new_homes(site, await _combine(site, [site.any_machine().home], "--recovery", path))
