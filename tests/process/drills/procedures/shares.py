"""Procedures from KEYS.md: splitting a key, resharing, changing the threshold and sealing key shares."""

from dataclasses import replace
from pathlib import Path

from tests.process.drills.checks import settle
from tests.process.drills.homes import activate, place_of, restart_in_turn
from tests.process.drills.keys import custody_of
from tests.process.drills.layout import Custody
from tests.process.drills.outcomes import require
from tests.process.drills.procedures.rotation import prepare
from tests.process.drills.steps import CLUSTER, REVEALED, SHARES, WHOLE_KEY, Need, sets, step


def _shred(place):
    Path(place.removeprefix("encrypted-file:")).unlink(missing_ok=True)


def _other_threshold(layout):
    """Alternate between the default and the other sensible choice: 3 of 3, or 3 of 5."""
    return 0 if layout.threshold else 3


def _all_in_shares(layout):
    """Return the layout after a split, which covers every key that may still sign."""
    shares = Custody.SHARES
    return replace(layout, custody=shares, pending=layout.pending and shares, discarded=layout.discarded and shares)


@step("cluster change", needs=(CLUSTER, WHOLE_KEY, REVEALED), then=_all_in_shares, reconfigures=True, may_discard=True)
async def split(site):
    """Split the whole key into shares, and remove the key files."""
    places = [await place_of(site, machine, site.main.key) for machine in site.machines]
    words = ("cluster", "change", *site.chain_argument, "--shares", "--yes", "--backed-up")
    await site.terminal.run_on(site.machines, *words, done="already split into shares|has shares already")
    for place in places:
        if custody_of(place) is not Custody.VAULT:
            _shred(place)


@step("shares renew", needs=(SHARES,))
async def renew(site):
    """Renew the shares."""
    machine = site.any_machine()
    show = ("shares", "show", *site.chain_argument, "--output", "json")
    before = (await site.terminal.run(machine, *show)).json()
    await site.terminal.run(machine, "shares", "renew", *site.chain_argument)
    after = (await site.terminal.run(machine, *show)).json()
    require(after["key"] == site.main.key.public.hex(), "the shares shown are not those of the signing key")
    require(after["epoch"] > before["epoch"], "the shares were not renewed")


@step(
    "shares threshold",
    needs=(SHARES, Need(lambda layout: layout.replicas > 2, "two replicas allow only one threshold")),
    then=lambda layout: replace(layout, threshold=_other_threshold(layout)),
    may_discard=True,
)
async def threshold(site):
    """Change the threshold, or restore the default."""
    words = ("shares", "threshold", _other_threshold(site.layout), *site.chain_argument, "--why", "a drill")
    await site.terminal.run_on(site.machines, *words)


@step(
    "shares delete-old",
    needs=(SHARES, Need(lambda layout: not layout.fault_tolerance, "old shares are kept only if no replica may fail")),
    is_rare=True,
)
async def delete_old_shares(site):
    """Delete the shares that predate the last change."""
    await site.terminal.run_on(site.machines, "shares", "delete-old", *site.chain_argument)


@step("shares seal", "shares renew", needs=(SHARES,), reconfigures=True)
async def seal(site):
    """Encrypt each replica's share with its own secret in OpenBao."""

    async def seal_share(machine):
        site.vault.admit(machine)
        await site.terminal.run(machine, "shares", "seal", "--by", f"vault:secret/{machine.name}")

    await restart_in_turn(site, seal_share)
    await settle(site)
    await renew(site)


@step(
    "shares rename",
    "cluster activate",
    needs=(SHARES,),
    then=sets(discarded=None),
    is_rare=True,
    reconfigures=True,
    may_discard=True,
)
async def rename_chain(site):
    """Follow a chain upgrade that changes the chain ID, which voids any transaction in flight."""
    main = site.main
    old = site.main.id
    await main.node.stop()
    await site.stop_all()
    main.chain.id = f"testnet-{int(old.rpartition('-')[2]) + 1}"
    main.node.last_vote = None
    await site.terminal.run_on(site.machines, "shares", "rename", old, main.id, done="has no key shares")
    for machine in site.machines:
        machine.edit_config(rf'^(chain_id|id) = "{old}(#\d+)?"', rf'\1 = "{main.id}\2"')
    await site.start_all()
    await main.node.start()
    await activate(site, main)
    if site.pending:
        await prepare(site)
