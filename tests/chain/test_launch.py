"""Launch a real chain with a key that was activated without `--never-signed`, and reboot a chain's only validator."""

import time
from contextlib import suppress

import httpx
import pytest

from judge.signer_process import SignerProcessError
from tests.chain.chain import READY_SECONDS, kill_all, replicas_for
from tests.chain.commits import Flag
from tests.chain.networks import validators
from tests.chain.restores import run_on, set_rpc
from tests.support.liveness_markers import forget_markers
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(300)]

_BLOCKS_SECONDS = 60.0


def is_in_consensus(node):
    with suppress(httpx.HTTPError):
        return not node.ask("status")["sync_info"]["catching_up"]
    return False


def activate(cluster, outputs):
    """Try to activate the key, and add the output to `outputs` if that succeeds."""
    with suppress(SignerProcessError):
        outputs.append(run_on(cluster, "cluster", "activate", "--yes"))
    return outputs


def launch(make_node, ended, powers, initial_height):
    """Activate the first validator's key before the first block. The last node is its sentry, and has no power.

    If the chain needs the key, no block can prove the first height, so it has to be confirmed.
    """
    ours, *others = nodes = validators(make_node, "launch-1", (*powers, 0))
    genesis = ours.genesis() | {"initial_height": str(initial_height)}
    genesis["validators"].pop()
    for node in nodes:
        node.join(genesis, [other for other in nodes if other is not node])
    cluster = ended.enter_context(replicas_for(ours))
    sentry = others[-1]
    set_rpc(cluster, sentry.rpc)
    sentry.start()
    cluster.start_all(never_signed=())
    wait_until(lambda: cluster.logs().count("cmkms is up") == len(cluster.homes), READY_SECONDS, "up", cluster.logs)
    ours.start()
    wait_until(lambda: is_in_consensus(sentry), READY_SECONDS, "the sentry has left block sync", sentry.logs)
    # The replicas report the sentry as catching up until they next poll it.
    outputs = []
    wait_until(lambda: activate(cluster, outputs), READY_SECONDS, "activation", cluster.logs)
    is_needed = 3 * powers[0] >= sum(powers)

    def is_advised():
        return "chain allow-height" in run_on(cluster, "status")

    # The status names a sentry instead for as long as that cannot show the votes.
    wait_until(lambda: is_advised() == is_needed, READY_SECONDS, "the advice", lambda: run_on(cluster, "status"))
    if is_needed:
        run_on(cluster, "chain", "allow-height", "launch-1", str(initial_height), "--confirm", "launch-1")
    for node in others[:-1]:
        node.start()
    return cluster, ours, sentry


@pytest.mark.parametrize("initial_height", [1, 25_000_001])
@pytest.mark.parametrize("powers", [(10,), (10, 10), (1, 10)], ids=["only validator", "needed", "not needed"])
def test_chain_launches_and_gets_the_validators_votes(make_node, ended, powers, initial_height):
    _, ours, sentry = launch(make_node, ended, powers, initial_height)
    sentry.wait_for_height(initial_height + 10, _BLOCKS_SECONDS)

    def flags(last):
        return {commit.flags[ours.validator_address()] for commit in sentry.check_commits(initial_height + 7, last)}

    # A node whose key is not needed votes nil whenever the deciding precommit reaches it before the block does.
    assert flags(initial_height + 9) & {Flag.COMMIT, Flag.NIL}
    wait_until(lambda: Flag.COMMIT in flags(sentry.height() - 1), _BLOCKS_SECONDS, "a vote for a block", ours.logs)


def test_only_validator_resumes_after_a_reboot_that_left_a_vote_unsigned(make_node, ended):
    cluster, ours, sentry = launch(make_node, ended, (10,), 1)
    sentry.wait_for_height(4, _BLOCKS_SECONDS)
    kill_all(cluster)
    time.sleep(3)  # The node moves on to a vote that it will replay before it contacts its peers.
    ours.kill_9()
    forget_markers(cluster)
    stood = sentry.height()
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    ours.start()
    wait_until(lambda: sentry.height() >= stood + 3, _BLOCKS_SECONDS, "the chain resumes", cluster.logs)
