"""Procedures from KEYS.md: rotating the consensus key of a running validator."""

from base64 import b64decode
from dataclasses import replace
from types import SimpleNamespace

from tests.process.drills.checks import check_each_replica_serves, check_signing, key_states
from tests.process.drills.homes import place_of
from tests.process.drills.keys import Key, custody_of, keep_offline, read_key
from tests.process.drills.layout import Custody
from tests.process.drills.outcomes import require, until
from tests.process.drills.steps import (
    CLUSTER,
    REVEALED,
    WHOLE_KEY,
    Need,
    discarding,
    sets,
    step,
)
from tests.process.drills.terminal import together
from tests.support.screens import unwrapped

_PENDING = Need(lambda layout: layout.pending, "no key is pending")
_NONE_PENDING = Need(lambda layout: not layout.pending, "a key is pending")
_DISCARDED = Need(lambda layout: layout.discarded, "no key has been discarded")
_ROTATABLE = Need(
    lambda layout: layout.replicas > 1 or layout.pending or not layout.in_signing_store,
    "a key in a signing store is rotated to shares, which need several replicas",
)


def _next_custody(layout):
    return layout.pending or (Custody.SHARES if layout.in_signing_store else layout.custody)


def _prepared(layout):
    return replace(layout, pending=_next_custody(layout))


def _switched_to(custody):
    return lambda layout: replace(layout, custody=custody(layout), pending=None, discarded=None)


def _rotate_command(site, *flags):
    return ["key", "rotate", *site.chain_argument, *flags, "--yes", "--output", "json"]


async def _prepare(site, custody):
    """Create the new key, or look up the pending one, and make an offline copy."""
    machine = site.any_machine()
    flags = ["--shares"] if custody is Custody.SHARES and not site.layout.in_shares else []
    printed = (await site.terminal.run(machine, *_rotate_command(site, *flags))).json()
    key = Key(b64decode(printed["pub_key"]["key"]))
    require(printed["address"] == key.address, f"the address does not belong to the public key: {printed}")
    if site.pending:
        require(key.public == site.pending.public, f"a second key was created while {site.pending.address} is pending")
    else:
        require(key.address not in site.used_addresses, f"the used or discarded key {key.address} is offered as new")
        site.used_addresses.add(key.address)
    place = await place_of(site, machine, key)
    require(custody_of(place) is custody, f"the new key is kept at {place}, but belongs in {custody.value}")
    if custody.is_signing_store:
        key = site.pending  # It was backed up before it was moved there.
    elif custody is not Custody.SHARES:
        copy = keep_offline(site.directory, read_key(place, site.vault if custody is Custody.VAULT else None))
        require(copy.public == key.public, f"{place} holds another key than {key.address}")
        key = copy
    site.pending = key


async def _await_rotation_text(site, text):
    async def problem():
        for machine in site.machines:
            status = await machine.chain_status(site.main.id) or {"rotation": None}
            if text not in (status["rotation"] or ""):
                return f'the status of {machine.name} never says "{text}", but: {status["rotation"]!r}'
        return ""

    await until(problem)


async def _switch_to(site, key):
    """Submit the rotation transaction, and delete the old key once it is retired."""
    main = site.main
    old = site.main.key
    height = main.chain.update_validator(key.address)
    site.note(f"the transaction is sent: {key.address} votes from height {height}")
    main.key = key
    await main.chain.advance(height - main.chain.height)
    await check_signing(site, "after the transaction", [main])
    await check_each_replica_serves(site)
    with main.chain.fast():
        await _await_rotation_text(site, "delete-retired")
    # A key that another chain still signs with must be kept, which the checks after this step verify.
    keepers = [network.id for network in site.networks[1:] if network.key.address in site.used_addresses]
    if keepers:
        results = await together(site.terminal.attempt(one, "key", "delete-retired", "--yes") for one in site.machines)
        for result in results:
            require(not result.status or keepers[0] in result.refusal, result)
    else:
        await site.terminal.run_on(site.machines, "key", "delete-retired", "--yes", done="no key .* retired")
        _require_deleted(site, old)
    site.pending = site.discarded = None


def _require_deleted(site, key):
    for machine in site.machines:
        for path in machine.home.glob("priv/**/*.json"):
            content = path.read_text()
            require(not ("priv_key" in content and key.address in content), f"{path} still holds the deleted key")


@step("key rotate", needs=(_ROTATABLE,), then=_prepared)
async def prepare(site):
    """Create a new key, but do not send its transaction yet."""
    await _prepare(site, _next_custody(site.layout))


@step("key delete-retired", needs=(_PENDING,), then=_switched_to(lambda layout: layout.pending))
async def transaction(site):
    """Send the rotation transaction for the pending key."""
    await _await_rotation_text(site, "is ready")
    await _switch_to(site, site.pending)


@step("key rotate", "key delete-retired", needs=(_ROTATABLE,), then=_switched_to(_next_custody))
async def rotate(site):
    """Rotate the key from start to finish."""
    await prepare(site)
    await transaction(site)


@step(
    "key rotate",
    "key delete-retired",
    needs=(CLUSTER, WHOLE_KEY, _NONE_PENDING),
    then=_switched_to(lambda _: Custody.SHARES),
)
async def rotate_shares(site):
    """Rotate from a whole key to one that exists only in shares."""
    await _prepare(site, Custody.SHARES)
    await transaction(site)


@step("key rotate", needs=(_ROTATABLE,), then=lambda layout: discarding(_prepared(layout)))
async def abort(site):
    """Abort a rotation, after starting one if no key is pending."""
    if not site.pending:
        await prepare(site)
    words = ("key", "rotate", *site.chain_argument, "--abort", "--yes")
    await site.terminal.run(site.any_machine(), *words, done="no .*pending|not pending")


@step("key delete-retired", needs=(_DISCARDED,), then=_switched_to(lambda layout: layout.discarded))
async def late_transaction(site):
    """Let a discarded key's transaction, which was already in flight, reach the chain."""
    superseded = site.pending
    await _switch_to(site, site.discarded)
    machine = site.any_machine()
    if superseded and (await key_states(site, machine)).get(superseded.address) == "pending":
        await site.terminal.run(machine, "key", "rotate", *site.chain_argument, "--abort", "--yes")


@step("key delete-retired", needs=(_DISCARDED,), then=sets(discarded=None))
async def delete_discarded(site):
    """Delete discarded keys whose transactions were never sent."""
    holders = [one for one in site.machines if "discarded" in (await key_states(site, one)).values()]
    require(holders, f"no replica has kept the discarded key {site.discarded.address}")
    keepers = [network.id for network in site.networks[1:] if network.key.address in site.used_addresses]
    words = ("key", "delete-retired", "--discarded", "--yes")
    for result in await together(site.terminal.attempt(machine, *words) for machine in holders):
        require(not result.status or any(keeper in result.refusal for keeper in keepers), result)
    _require_deleted(site, site.discarded)


@step("key rotate", needs=(_NONE_PENDING, REVEALED), is_rare=True)
async def refused_rotation(site):
    """Try to rotate without an RPC node, with a read-only Vault policy, behind an outdated relay, and while jailed."""
    main = site.main
    machine = site.any_machine()
    command = _rotate_command(site)
    for sentry in main.sentries:
        sentry.is_down = True
    main.node_rpc.is_down = True
    await site.terminal.expect_refusal(machine, *command, because=r"\brpc\b")
    for endpoint in (*main.sentries, main.node_rpc):
        endpoint.is_down = False
    if site.layout.custody is Custody.VAULT:
        site.vault.set_policy(allows_rotation=False)
        await site.terminal.expect_refusal(machine, *command, because="denied|policy|403")
        site.vault.set_policy(allows_rotation=True)
    if site.layout.relay:
        await _refuse_behind_outdated_relay(site, machine, command)
    main.chain.update_validator(None)
    await main.chain.advance(6)
    await site.terminal.expect_refusal(machine, *command, because="jailed|validator set|among the validators")
    main.chain.update_validator(main.key.address)


async def _refuse_behind_outdated_relay(site, machine, command):
    """Check that rotation is refused if the current members are not a majority of the relay's replica list."""
    former = [SimpleNamespace(name=f"former-{n}", fingerprint=f"{n:064x}") for n in range(len(site.machines))]
    await site.restart_relay([*site.machines, *former])

    async def problem():
        printed = unwrapped((await site.terminal.attempt(machine, "status")).out)
        return "" if "`replica` setting" in printed else f"the status does not report the relay's list: {printed}"

    await until(problem)
    await site.terminal.expect_refusal(machine, *command, because="`replica` setting")
    await site.restart_relay(site.machines)
