"""Set up clusters and hosts using the commands in the manual."""

import json
import re

from tests.process.drills.checks import check_signing
from tests.process.drills.keys import PASSPHRASE, Key, custody_of, generate_key
from tests.process.drills.layout import Custody
from tests.process.drills.outcomes import require, until
from tests.process.drills.terminal import together
from tests.support.recovery_key import RECOVERY

KEY_FILE = "priv/priv_validator_key.json"


async def set_up(site):
    """Bring up the starting point that `site.layout` describes."""
    layout = site.layout
    main = site.main
    await main.serve_rpc()
    key = None if layout.in_shares else generate_key(site.directory)
    await create_homes(site, key)
    if layout.custody is Custody.VAULT:
        await move_key(site, site.machines, site.vault.unused_place())
    elif layout.custody is Custody.TRANSIT:
        await move_key(site, site.machines, "vault-transit:validator")
    elif layout.in_aws_kms:
        await move_key(site, site.machines, site.aws_kms.unused_place())
    await site.start_all()
    await main.launch(key or await _generated_key(site))
    site.used_addresses.add(main.key.address)
    if layout.relay:
        await site.restart_relay(site.machines)
    if key:
        await activate(site, main, "--never-signed")
    await check_signing(site, "at the start")


async def _generated_key(site):
    async def problem():
        status = await site.machines[0].status()
        return "" if status and status["can_sign"] else "the replicas do not generate a key"

    await until(problem)
    (shown,) = await shown_keys(site, site.machines[0])
    return Key(bytes.fromhex(shown["public_key"]))


async def activate(site, network, *flags):
    # The chain has advanced without this key, so stating a starting height triggers a warning.
    consent = ["--yes", "--confirm", network.id] if flags else ["--yes"]
    words = ("cluster", "activate", network.id, *flags, *consent)
    await site.terminal.run(site.any_machine(), *words, done="is (already active|active already). Continue only if")


def chain_flags(site):
    return ["--chain-id", site.main.id, "--validator-addr", site.signer_address, *site.main.rpc_flags]


async def create_homes(site, key, *, imported=None):
    """Replace the hosts in service with new ones that hold `key`, or that will generate a key by DKG.

    With `imported`, the homes come from `cmkms import` of that path.
    """
    out = site.new_path("homes")
    run = site.terminal.run
    names = [machine.name for machine in site.machines] or [f"kms-{n}" for n in range(site.layout.replicas)]
    machines = [site.new_machine(name, out) for name in names]
    nodes = [f"--replica={machine.peer}" for machine in machines]
    if imported:
        await run(None, "import", imported, *nodes, *chain_flags(site), "--out", out)
    elif len(machines) > 1:
        source = ["--key", key.offline_copy] if key else ["--shares"]
        await run(None, "cluster", "init", *nodes, *chain_flags(site), *source, "--out", out)
    else:
        (machine,) = machines
        out.mkdir()
        flags = ("--id", machine.name, "--raft-addr", machine.raft_address)
        await run(machine, "init", "--standalone", *flags, *chain_flags(site))
        machine.install_secret(KEY_FILE, key.offline_copy.read_text())
    await together(_read_fingerprint(site, machine) for machine in machines)
    for machine in machines:
        _set_recovery_key(site, machine)
    site.machines = machines


def _set_recovery_key(site, machine):
    """Give a new home the site's recovery key, which a rotation to shares needs as a backup."""
    machine.configure("shares", "recovery", RECOVERY)
    machine.edit_config(r'^recovery = ".*"', f'recovery = "{RECOVERY}"')  # `cluster init` may have created one.


async def _read_fingerprint(site, machine):
    result = await site.terminal.run(machine, "identity", "show")
    machine.fingerprint = re.search("#([0-9a-f]{64})", result.out)[1]


async def _initialise(site, machine, sponsor):
    key = site.main.key
    if site.layout.in_shares:
        flags = ["--shares", "--public-key", key.public.hex(), *(f"--peer={member.line}" for member in site.machines)]
    elif site.layout.in_signing_store:
        # Without the key in memory, a new host trusts only the members whose fingerprints it was given.
        flags = [f"--peer={member.line}" for member in site.machines]
    else:
        flags = [f"--peer={sponsor.peer}"]
    flags += chain_flags(site)
    machine.home.parent.mkdir(exist_ok=True)
    await site.terminal.run(machine, "init", "--id", machine.name, f"--peer={machine.peer}", *flags)
    await _read_fingerprint(site, machine)
    _set_recovery_key(site, machine)
    if site.layout.in_signing_store:
        (site.aws_kms if site.layout.in_aws_kms else site.vault).admit(machine)
        machine.edit_config(r"\A", f'key = "{await place_of(site, sponsor, key)}"\n')
    elif not site.layout.in_shares:
        machine.install_secret(KEY_FILE, key.offline_copy.read_text())


async def invite(site, new, sponsor):
    """Start new hosts with an invitation from `sponsor`. Each gets nothing else but its own credentials."""
    layout = site.layout
    printed = await site.terminal.run(sponsor, "cluster", "invite", "--address", sponsor.raft_address)
    invitation = re.search(r"--join (\S+)", printed.out)[1]

    async def join(machine, *flags):
        machine.home.parent.mkdir(exist_ok=True)
        own = ("--id", machine.name, "--raft-addr", machine.raft_address, "--http-addr", machine.http_addr)
        result = await site.terminal.run(machine, "init", "--join", invitation, *own, *flags)
        machine.fingerprint = re.search(r"cluster add \S+#([0-9a-f]{64})", result.out)[1]

    await together(join(machine) for machine in new)
    if layout.has_shares and len(new) > 1:
        await together(join(machine, *(f"--peer={other.line}" for other in new)) for machine in new)
    for machine in new:
        if sponsor.has_secret("priv/passphrase"):
            machine.install_secret("priv/passphrase", PASSPHRASE)
        if sponsor.has_secret("priv/secret-id"):
            site.vault.admit(machine)
        if sponsor.has_secret("priv/aws-secret"):
            site.aws_kms.admit(machine)
        machine.start_waiting()


async def prepare_joining(site, new, sponsor):
    """Set up and start new hosts without an invitation, as scripts for the previous release do.

    With a key file, their only peer is `sponsor`.
    """
    key = site.main.key
    layout = site.layout
    await together(_initialise(site, machine, sponsor) for machine in new)
    if layout.has_shares and len(new) > 1:
        for machine in new:
            machine.set_peers([member.line for member in (*site.machines, *new)])
    if layout.custody is Custody.ENCRYPTED:
        await move_key(site, new, "encrypted-file:priv/validator.key", chain_argument=[])
    elif layout.custody is Custody.VAULT:
        await move_key(site, new, await place_of(site, sponsor, key), chain_argument=[])
    for network in site.networks[1:]:
        await add_chain_to(site, new, network)
    if site.fork:
        await site.terminal.run_on(new, "chain", "add", site.fork, "--validator-addr", site.signer_address)
    await together(machine.start() for machine in new)
    if layout.threshold and len(site.machines) + len(new) == layout.replicas:
        await site.terminal.run_on(new, "shares", "threshold", layout.threshold, *site.chain_argument)


async def add_chain_to(site, machines, network):
    flags = ("--validator-addr", network.node.address, *network.rpc_flags, "--key", network.key.offline_copy)
    await site.terminal.run_on(machines, "chain", "add", network.id, *flags, done="already")


async def move_key(site, machines, place, chain_argument=None):
    for machine in machines:
        if custody_of(place) in {Custody.VAULT, Custody.TRANSIT}:
            site.vault.admit(machine)
        elif custody_of(place) is Custody.AWS_KMS:
            site.aws_kms.admit(machine)
        else:
            machine.install_secret("priv/passphrase", PASSPHRASE)
            machine.configure("encrypted-file", "passphrase", "file:priv/passphrase")
        option = site.chain_argument if chain_argument is None else chain_argument
        await site.terminal.run(machine, "key", "move", "--to", place, *option, "--backed-up")


async def shown_keys(site, machine):
    """Return what `cmkms key show` lists for the first chain."""
    shown = json.loads((await site.terminal.run(machine, "key", "show", *site.chain_argument, "--output", "json")).out)
    return shown if isinstance(shown, list) else [shown]


async def place_of(site, machine, key):
    places = [shown["file"] for shown in await shown_keys(site, machine) if shown["address"] == key.address]
    require(places, f"`cmkms key show` on {machine.name} does not list key {key.address[:8]}")
    return places[0]


async def restart_in_turn(site, while_stopped=None, machines=None):
    """Perform a rolling restart, awaiting `while_stopped` for each replica while it is down."""
    for machine in machines or site.machines:
        await machine.stop()
        if while_stopped:
            await while_stopped(machine)
        await machine.start()
        await site.terminal.run(machine, "cluster", "wait", "--all")
