"""Procedures from KEYS.md: moving a whole key into an encrypted file or into Vault."""

from dataclasses import replace

from tests.drills.homes import move_key, place_of
from tests.drills.keys import custody_of
from tests.drills.layout import Custody
from tests.drills.outcomes import require
from tests.drills.steps import WHOLE_KEY, Need, step


def _elsewhere_than(custody):
    return Need(lambda layout: layout.custody is not custody, "the key is there already")


def _moved_to(custody):
    def moved(before):
        return before if before in {None, Custody.SHARES} else custody

    return lambda layout: replace(
        layout, custody=custody, pending=moved(layout.pending), discarded=moved(layout.discarded)
    )


async def _move(site, target):
    await move_key(site, site.machines, target)
    machine = site.any_machine()
    for key in (site.main.key, site.pending):
        if key and key.offline_copy:
            place = await place_of(site, machine, key)
            require(custody_of(place) is custody_of(target), f"key {key.address[:8]} was left behind at {place}")


@step(
    "key move",
    needs=(WHOLE_KEY, _elsewhere_than(Custody.ENCRYPTED)),
    then=_moved_to(Custody.ENCRYPTED),
    reconfigures=True,
)
async def encrypt(site):
    """Move the key into an encrypted file on every host."""
    await _move(site, "encrypted-file:priv/validator.key")


@step("key move", needs=(WHOLE_KEY, _elsewhere_than(Custody.VAULT)), then=_moved_to(Custody.VAULT), reconfigures=True)
async def move_to_vault(site):
    """Move the key into OpenBao."""
    await _move(site, site.vault.unused_place())
