"""Procedures from the manual: adding a second chain, hard forks, testnet resets, lost guards and height jumps."""

from tests.process.drills.checks import check_safety, check_signing, settle
from tests.process.drills.homes import activate, add_chain_to
from tests.process.drills.keys import generate_key
from tests.process.drills.outcomes import until
from tests.process.drills.procedures import membership
from tests.process.drills.site import Network
from tests.process.drills.steps import STEPS, WHOLE_KEY, Need, sets, step

_ONE_CHAIN = Need(lambda layout: not layout.second_chain, "a second chain has been added already")
_BEYOND_THE_LIMIT = 20_000_000


async def _add(site, chain_id, key):
    network = Network(site, chain_id)
    site.networks.append(network)
    await network.serve_rpc()
    await network.launch(key)
    await add_chain_to(site, site.machines, network)

    async def problem():
        # A replica that was starting during the command picks up the chain at its next config reload.
        lacking = [machine.name for machine in site.machines if not await machine.chain_status(chain_id)]
        return f"{chain_id} is not served by {lacking}" if lacking else ""

    await until(problem)
    await activate(site, network, "--never-signed")


@step("chain add", "cluster activate", needs=(_ONE_CHAIN,), then=sets(second_chain=True), reconfigures=True)
async def add_chain(site):
    """Add a chain with its own key. It stays for the rest of the drill."""
    await _add(site, "othernet-1", generate_key(site.directory))


@step(
    "chain add",
    "cluster activate",
    needs=(_ONE_CHAIN, WHOLE_KEY),
    then=sets(second_chain=True),
    is_rare=True,
    reconfigures=True,
)
async def add_consumer(site):
    """Add a consumer chain, which uses the first chain's current key and keeps it through rotations."""
    await _add(site, "consumer-1", site.main.key)


@step("chain remove", "chain add", needs=(Need(lambda layout: layout.second_chain, "there is only one chain"),))
async def readd_chain(site):
    """Remove the second chain from one host and add it again."""
    machine = site.any_machine()
    network = site.networks[1]
    await site.terminal.run(machine, "chain", "remove", network.id, "--yes", done="cannot remove chain|has no chain")
    await add_chain_to(site, [machine], network)


_SETTLED_KEY = Need(lambda layout: not (layout.pending or layout.discarded), "a rotation may still take effect")


async def _prepare_fork(site):
    """Add and activate the next chain ID while the old chain keeps signing, and return that ID."""
    fork = f"fork-{100 * (site.layout.steps_taken + 1)}"
    words = ("chain", "add", fork, "--validator-addr", site.signer_address)
    await site.terminal.run_on(site.machines, *words, done="has two")
    await site.terminal.run(site.any_machine(), "cluster", "activate", fork, "--never-signed", "--yes")
    await check_signing(site, "while a fork is prepared")
    await settle(site)
    return fork


async def _switch_chain(site, chain_id, last_vote=None):
    """Restart the node on another chain, and return its last vote on the one that it has left."""
    main = site.main
    await main.node.stop()
    main.chain.halt()
    main.chain.id = chain_id
    left = main.node.last_vote
    main.node.last_vote = last_vote
    main.chain.reset(main.key.address, main.chain.height + 1)
    main.chain.start()
    await main.node.start()
    await check_signing(site, f"on {chain_id}")
    await settle(site)
    return left


_FORK = {"needs": (_SETTLED_KEY,), "is_rare": True, "reconfigures": True}


@step("chain add", "cluster activate", "chain remove", **_FORK)
async def hard_fork(site):
    """Follow a hard fork that changes the chain ID, and then remove the old chain."""
    old = site.main.id
    await _switch_chain(site, await _prepare_fork(site))
    await site.terminal.run_on(site.machines, "chain", "remove", old, "--yes")


@step("chain add", "cluster activate", "chain remove", **_FORK)
async def abandon_fork(site):
    """Sign on a hard fork, and then return to the old chain, whose guards must still refuse a conflicting vote."""
    old = site.main.id
    fork = await _prepare_fork(site)
    await _switch_chain(site, old, last_vote=await _switch_chain(site, fork))
    await site.terminal.run_on(site.machines, "chain", "remove", fork, "--yes")


_REPLACE = STEPS["replace"]


@step("chain add", "cluster add", then=_REPLACE.then, **_FORK | {"needs": (*_FORK["needs"], *_REPLACE.needs)})
async def replace_before_fork(site):
    """Replace a host between the preparation of a hard fork and the halt."""
    old = site.main.id
    site.fork = await _prepare_fork(site)
    await membership.replace(site)
    await _switch_chain(site, site.fork)
    await site.terminal.run_on(site.machines, "chain", "remove", old, "--yes")
    site.fork = None


async def _restart_chain(site, lower_guards):
    main = site.main
    await main.node.stop()
    check_safety(site)
    main.chain.halt()
    main.chain.reset(main.key.address, 1)
    main.sentries[0].stuck_at = main.sentries[0].stuck_at and 1
    main.node.forget_history()
    await lower_guards()
    main.chain.start()
    await main.node.start()


@step(
    "cluster reset-watermark",
    needs=(Need(lambda layout: layout.replicas > 1, "a standalone replica uses reset-standalone"),),
    reconfigures=True,
    may_discard=True,
)
async def reset(site):
    """Reset a testnet to height 1 under the same chain ID."""
    words = ("cluster", "reset-watermark", "--to", "0", site.main.id, "--confirm", site.main.id)
    await _restart_chain(site, lambda: site.terminal.run_on(site.machines, *words, done="nothing to (reset|lower)"))


_STANDALONE = Need(lambda layout: layout.replicas == 1, "this is for a standalone replica")


@step("guard replace", needs=(_STANDALONE,), reconfigures=True, may_discard=True)
async def reset_standalone(site):
    """Reset a standalone replica's testnet to height 1."""
    (machine,) = site.machines

    async def lower_guard():
        await machine.stop()
        words = ("guard", "replace", "--lower", "--above", "0", site.main.id, "--confirm", site.main.id)
        await site.terminal.run(machine, *words)
        await machine.start()

    await _restart_chain(site, lower_guard)


@step("guard replace", needs=(_STANDALONE,), reconfigures=True, may_discard=True)
async def lost_guard(site):
    """Replace a standalone replica's lost guards, and continue above the latest block."""
    (machine,) = site.machines
    await machine.power_off()
    for guard in machine.home.glob("data/**/guard"):
        guard.unlink()
    for network in site.networks:
        network.chain.halt()
        above = network.chain.height + 1
        await site.terminal.run(machine, "guard", "replace", network.id, "--above", above, "--confirm", network.id)
        network.chain.start()
    await machine.start()


@step("chain allow-height", needs=(WHOLE_KEY,), is_rare=True, reconfigures=True)
async def confirm_height(site):
    """Reboot every host during a halt, and confirm the next height."""
    main = site.main
    main.chain.halt()
    await main.node.stop()
    for machine in site.machines:
        await machine.power_off()
    await site.start_all()
    machine = site.any_machine()
    await site.terminal.run(machine, "cluster", "wait", main.id)
    await site.terminal.run(machine, "chain", "allow-height", main.id, main.chain.height + 1, "--confirm", main.id)
    await main.node.start()
    main.chain.start()


@step("state import", is_rare=True, reconfigures=True)
async def large_jump(site):
    """Allow a jump of more than ten million blocks above the last signed height."""
    main = site.main
    await main.node.stop()
    main.chain.jump(_BEYOND_THE_LIMIT)
    await main.node.start()
    state = f'{{"height": "{main.chain.height - 1}", "round": 0, "step": 3}}'
    for machine in site.machines:
        await machine.stop()
        (file := machine.home.parent / "jump.json").write_text(state)
        await site.terminal.run(machine, "state", "import", main.id, file)
        await machine.start()
