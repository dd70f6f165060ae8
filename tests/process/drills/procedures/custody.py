"""Procedures from KEYS.md: moving a whole key into an encrypted file or Vault, and into and out of a signing store."""

from dataclasses import replace

from tests.process.drills.checks import check_signing
from tests.process.drills.homes import KEY_FILE, move_key, place_of, restart_in_turn
from tests.process.drills.keys import custody_of
from tests.process.drills.layout import Custody
from tests.process.drills.outcomes import require, until
from tests.process.drills.steps import IN_KMS, REVEALED, SEEDED_KEY, WHOLE_KEY, Need, step

_IN_SIGNING_STORE = Need(lambda layout: layout.in_signing_store, "the key is not in a signing store")
_NO_OTHER_KEYS = Need(lambda layout: not (layout.pending or layout.discarded), "a rotation is in progress")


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
    needs=(WHOLE_KEY, REVEALED, _elsewhere_than(Custody.ENCRYPTED)),
    then=_moved_to(Custody.ENCRYPTED),
    reconfigures=True,
)
async def encrypt(site):
    """Move the key into an encrypted file on every host."""
    await _move(site, "encrypted-file:priv/validator.key")


@step(
    "key move",
    needs=(WHOLE_KEY, REVEALED, _elsewhere_than(Custody.VAULT)),
    then=_moved_to(Custody.VAULT),
    reconfigures=True,
)
async def move_to_vault(site):
    """Move the key into OpenBao."""
    await _move(site, site.vault.unused_place())


@step(
    "key move",
    needs=(WHOLE_KEY, SEEDED_KEY, REVEALED),
    then=_moved_to(Custody.AWS_KMS),
    reconfigures=True,
)
async def move_to_kms(site):
    """Import the key into AWS KMS, and restart the replicas so that none has it in memory."""
    await _move(site, site.aws_kms.unused_place())
    await restart_in_turn(site)


@step(
    "key move",
    needs=(_IN_SIGNING_STORE, _NO_OTHER_KEYS),
    then=_moved_to(Custody.FILE),
    is_rare=True,
    reconfigures=True,
)
async def leave_kms(site):
    """Return from AWS KMS or Vault Transit to a key file, using the offline copy."""
    for machine in site.machines:
        # The default key file may belong to another chain by now.
        name = f"priv/{site.main.key.address}.json" if (machine.home / KEY_FILE).exists() else KEY_FILE
        machine.install_secret(name, site.main.key.offline_copy.read_text())
        await site.terminal.run(machine, "key", "move", "--to", name, *site.chain_argument)
    await restart_in_turn(site)


@step(needs=(IN_KMS,), is_rare=True)
async def disable_kms_key(site):
    """Disable the key in AWS KMS, and enable it with the command from the status."""
    kms = site.aws_kms.server
    machine = site.any_machine()
    name = (await place_of(site, machine, site.main.key)).removeprefix("aws-kms:")
    arn = kms.describe(name)["Arn"]
    kms.do("DisableKey", KeyId=arn)

    async def problem():
        printed = " ".join((await site.terminal.attempt(machine, "status")).out.split())
        return "" if "aws kms enable-key" in printed and arn in printed else f"the status has no remedy: {printed}"

    await until(problem)
    kms.do("EnableKey", KeyId=arn)
    await check_signing(site, "after the key was enabled")
