"""Procedures from OPERATING.md and INSTALL.md: rolling restarts, upgrades, and moving to and from the relay."""

import re

from nacl.exceptions import BadSignatureError
from nacl.signing import VerifyKey

from judge.protobuf import delimited
from tests.process.drills.checks import serving_machine
from tests.process.drills.homes import restart_in_turn
from tests.process.drills.outcomes import until
from tests.process.drills.steps import CLUSTER, Need, sets, step
from tests.support.releases import PREVIOUS


@step("maintenance on", "maintenance off")
async def restart(site):
    """Restart the replicas one by one within a maintenance window."""
    await site.terminal.run(site.any_machine(), "maintenance", "on", "--for", "1h")
    await restart_in_turn(site)
    await site.terminal.run(site.any_machine(), "maintenance", "off")


@step("cluster handover", needs=(CLUSTER,))
async def handover(site):
    """Transfer leadership to another replica."""
    await site.terminal.run(site.any_machine(), "cluster", "handover")


_COMES_FIRST = Need(lambda layout: layout.steps_taken == 0, "the other procedures are written for this release")


@step(needs=(_COMES_FIRST,), upgrades_from=PREVIOUS, reconfigures=True)
async def upgrade(site):
    """Perform a rolling upgrade from the previous release."""

    async def install(machine):
        machine.program = site.target

    await restart_in_turn(site, install)
    site.program = site.target


async def _point_at(site, machines, old, new):
    async def edit(machine):
        machine.edit_config(rf"^(validator_addr = .*){re.escape(old)}", rf"\g<1>{new}")

    if machines:
        await restart_in_turn(site, edit, machines)


@step(
    needs=(Need(lambda layout: not layout.relay, "there is a relay already"),), then=sets(relay=True), reconfigures=True
)
async def relay(site):
    """Move a running cluster to the relay. The replica that serves the node goes last."""
    site.relay_key = site.main.key
    await site.restart_relay(site.machines)
    serving = await serving_machine(site, site.main)
    order = sorted(site.machines, key=lambda machine: machine is serving)
    await _point_at(site, order, site.main.node.address, f"tcp://{site.relay.address}")

    async def unused():
        code, reason = await site.relay.get("/readyz")
        return "" if code == 200 else f"the relay is not in use: {reason}"

    await until(unused)


@step(needs=(Need(lambda layout: layout.relay, "there is no relay"),), then=sets(relay=False), reconfigures=True)
async def leave_relay(site):
    """Move from the relay back to direct connections."""
    *others, last = site.machines
    await _point_at(site, others, site.signer_address, site.main.node.address)
    await site.relay.stop()
    await _point_at(site, [last], site.signer_address, site.main.node.address)


@step(needs=(Need(lambda layout: not layout.in_aws_kms, "AWS KMS does not sign large messages"),), is_rare=True)
async def raw_bytes(site):
    """Enable raw bytes signing for Celestia, sign some with the current key, and disable it again."""
    fields = ((0x0A, site.main.id.encode()), (0x12, b"a compact block"), (0x1A, b"compactBlock"))
    request = delimited(b"".join(bytes([tag]) + delimited(value) for tag, value in fields))

    async def enable(machine):
        machine.edit_config("^rpc = ", 'raw_bytes = "celestia"\nrpc = ')

    async def disable(machine):
        machine.edit_config("^raw_bytes = .*\n", "")

    async def unsigned():
        reply = await site.main.node.send_raw(b"\x4a" + request) or b""
        try:
            VerifyKey(site.main.key.public).verify(b"COMET::RAW_BYTES::SIGN" + request, reply[-64:])
        except BadSignatureError, ValueError:
            return f"raw bytes are not signed by the key in use: {reply!r}"
        return ""

    await restart_in_turn(site, enable)
    await until(unsigned)
    await restart_in_turn(site, disable)
