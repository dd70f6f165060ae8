"""The relay sends its replicas an observation of the chain when a vote is not answered promptly."""

import asyncio
import base64

from cmkms.config.value_sources import RelayFlags
from cmkms.keys.identity import Identity
from cmkms.nodes.relay.config import load_relay_config
from cmkms.nodes.relay.relay import Relay
from cmkms.nodes.rpc_observer import unpack
from tests.sim.cluster.hosts import key_of
from tests.support.timeouts import eventually, within
from tests.support.votes import KEY, prevote
from tests.unit.nodes.vote_rpc import node


async def test_relay_queries_its_node_for_the_height_of_a_slow_vote(tmp_path):
    replica = key_of("kms-0").public_key.hex()
    with node(newest=9) as witness:
        flags = RelayFlags(
            home=str(tmp_path),
            node=f"unix://{tmp_path}/node.sock",
            listen="127.0.0.1:1",
            pub_key=base64.b64encode(KEY.pub_key).decode(),
            replica=(f"kms-0#{replica}",),
            node_rpc=witness._node.name,
        )
        relay, reported = Relay(load_relay_config(flags, {}), Identity.from_seed(b"r" * 32), None, None), []
        relay._dispatcher.announce = lambda shown: reported.append(unpack(shown))
        looking = asyncio.create_task(relay._keep_observing_chain())
        await eventually(lambda: reported)
        assert (reported[0].chain_id, reported[0].newest) == ("c-1", 9)
        relay._dispatcher._on_slow(prevote(10))
        await eventually(lambda: reported[-1].height == 10 and reported[-1].made)

        # SIGTERM may cancel the task in the same event loop iteration in which a slow vote wakes it.
        await asyncio.sleep(0)
        relay._dispatcher._on_slow(prevote(11))
        await asyncio.sleep(0)
        looking.cancel()
        await eventually(looking.cancelled, within(1))
