"""The relay sends its replicas an observation of the chain when a vote is not answered promptly."""

import asyncio
import base64

from cmkms.config.value_sources import RelayFlags
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.identity import Identity
from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.nodes.relay.config import load_relay_config
from cmkms.nodes.relay.relay import Relay
from cmkms.nodes.rpc_observer import unpack
from cmkms.privval.messages import decode_request
from tests.sim.cluster.hosts import key_of
from tests.support.timeouts import eventually, within
from tests.support.votes import KEY
from tests.unit.nodes.relay.running_relays import Relays
from tests.unit.nodes.vote_rpc import OURS, rpc


def observing(home, url):
    """Return a relay, the observations that it announces, and the task that makes them."""
    flags = RelayFlags(
        home=str(home),
        node=f"unix://{home}/node.sock",
        listen="127.0.0.1:1",
        pub_key=base64.b64encode(KEY.pub_key).decode(),
        replica=(f"kms-0#{key_of('kms-0').public_key.hex()}",),
        node_rpc=url,
    )
    relay = Relay(load_relay_config(flags, {}), Identity.from_seed(b"r" * 32), handover=None, log=None, fatal=None)
    reported = []
    relay._dispatcher.announce = lambda shown: reported.append(unpack(shown))
    return relay, reported, asyncio.create_task(relay._keep_observing_chain())


async def test_relay_queries_its_node_again_when_a_guard_may_need_it(tmp_path):
    with rpc(newest=9) as url:
        relay, reported, looking = observing(tmp_path, url)
        await eventually(lambda: reported)
        assert (reported[0].chain_id, reported[0].newest) == ("c-1", 9)
        relay._dispatcher._refresh_chain_state()
        await eventually(lambda: len(reported) == 2 and reported[-1].made)

        # SIGTERM may cancel the task in the same event loop iteration in which a slow vote wakes it.
        await asyncio.sleep(0)
        relay._dispatcher._refresh_chain_state()
        await asyncio.sleep(0)
        looking.cancel()
        await eventually(looking.cancelled, within(1))


async def test_relay_reports_whether_the_chain_needs_the_rotated_key(tmp_path):
    rotated = Ed25519Key(b"2" * 32)
    with rpc(newest=9, power=10, rewrite=lambda body: body.replace(OURS, rotated.address)) as url:
        relay, reported, looking = observing(tmp_path, url)
        await eventually(lambda: reported)
        relay._dispatcher._node_key.latest = ValidatorKey.of(rotated.pub_key)
        relay._dispatcher._refresh_chain_state()
        await eventually(lambda: len(reported) == 2)
        looking.cancel()
    assert (reported[0].needs_key, reported[-1].needs_key) == (False, True)


async def test_new_block_reaches_a_replica_that_is_already_connected(tmp_path):
    async def expect_tip(replica, height):
        while True:
            shown = unpack(decode_request(await replica.answer_bytes()).chain_state)
            if shown and shown.newest == height:
                return

    tip = '"9"'
    with rpc(newest=9, rewrite=lambda body: body.replace('"9"', tip)) as url:
        async with Relays(tmp_path, url) as relays, asyncio.timeout(within(1)):
            await expect_tip(relays.replicas[0], 9)
            tip = '"10"'
            await relays.connect(2)  # This makes the relay query its node.
            await expect_tip(relays.replicas[0], 10)
