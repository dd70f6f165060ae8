"""Restore a host at the worst moment: while the chain is halted at a height that our validator has already signed.

On a chain that keeps moving, the heights that a restored guard has forgotten are committed before anyone asks for them
again, which would hide a double-sign.
"""

from judge.values import MessageType
from tests.process.drills.checks import check_safety
from tests.process.drills.outcomes import until
from tests.process.drills.terminal import together


async def restore_on_halted_chain(site, machine, restore_disk):
    """Halt every chain, restore the host by calling `restore_disk`, and check that a conflicting vote is withheld."""
    await together(_halt_after_precommit(site, network) for network in site.networks)
    await machine.power_off()
    restore_disk()
    site.note(f"{machine.name} is restored")
    await machine.start()
    await together(_check_conflict_is_withheld(site, network) for network in site.networks)
    for network in site.networks:
        network.chain.start()
        site.note(f"{network.id} resumes at height {network.chain.height}")


async def _halt_after_precommit(site, network):
    chain = network.chain

    async def unsigned():
        return "" if MessageType.PRECOMMIT in chain.messages else f"{network.id} is not signed before the restore"

    await until(unsigned)
    chain.halt()
    site.note(f"{network.id} halts at height {chain.height}")


async def _check_conflict_is_withheld(site, network):
    """Request the conflicting vote once per replica, since the node takes them in turn.

    A request that reaches no signer proves nothing, so it is repeated.
    """

    async def not_asked():
        is_withheld = await network.node.restart_with_conflict()
        check_safety(site)
        return "" if is_withheld else f"no signer takes the conflicting vote ({network.node.last_problem})"

    for _ in site.machines:
        await until(not_asked)
    site.note(f"{network.id} gets no conflicting vote at height {network.node.last_vote.height}")
