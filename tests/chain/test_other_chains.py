"""Less common chain setups: secp256k1 keys, CometBFT 1.0 and the `noise://` transport."""

from pathlib import Path

import pytest

from judge.signer_cluster import HomeSetup
from judge.signer_process import SignerProcessError
from tests.chain.chain import replicas_for
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40, COMETBFT_1
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(300)]
PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40, COMETBFT_1)

SECP256K1 = Path(__file__).parents[1] / "data" / "key-types" / "secp256k1.json"

STRANGER = "12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq"

_AFTER_A_CRASH = 20.0


def goes_on_without_its_leader(chain):
    """Check that the chain advances before and after the leader is killed, and return a summary."""
    chain.grow(10)
    chain.cluster.kill(chain.leader())
    pause = chain.grow(10, _AFTER_A_CRASH)
    return f"{chain.check()}; longest pause {pause:.2f} s"


@pytest.mark.parametrize("program", [COMETBFT_0_38, COMETBFT_0_40], ids=str)
def test_secp256k1_validator_survives_failover(make_chain, program, figure):
    chain = make_chain(program, Transport.TCP, key=SECP256K1)
    chain.start()
    replica = chain.cluster.replica("node-0")
    with pytest.raises(SignerProcessError, match="a secp256k1 key cannot be split into shares"):
        replica.command("cluster", "change", "--shares", "--yes", "--home", str(replica.home))
    figure(goes_on_without_its_leader(chain))


@pytest.mark.parametrize("key", [None, SECP256K1], ids=["ed25519", "secp256k1"])
def test_cometbft_1_validator_survives_failover(make_chain, key, figure):
    """This is Injective's fork, in which responses and settings have different names."""
    chain = make_chain(COMETBFT_1, Transport.TCP, key=key)
    chain.start()
    figure(goes_on_without_its_leader(chain))


@pytest.mark.parametrize("home_setup", [HomeSetup.INIT, HomeSetup.SHARES])
def test_noise_validator_survives_failover(make_chain, home_setup, figure):
    chain = make_chain(COMETBFT_0_40, Transport.NOISE, home_setup=home_setup)
    chain.start()
    figure(goes_on_without_its_leader(chain))


@pytest.mark.parametrize(
    ("transport", "address", "said"),
    [
        (Transport.NOISE, lambda own: own, "the node's priv_validator_laddr starts with noise://12D3KooW"),
        (Transport.NOISE, lambda own: own.replace(own[8:60], STRANGER), "the node's ID is 12D3KooW"),
        (Transport.NOISE, lambda own: f"tcp://{own[61:]}", "closed_early"),
        (
            Transport.TCP,
            lambda own: own.replace("tcp://", f"noise://{STRANGER}@"),
            ("the node is using tcp:// at that address"),
        ),
    ],
    ids=["not admitted", "another node", "tcp at noise", "noise at tcp"],
)
def test_transport_or_identity_mismatch_is_reported(make_node, ended, transport, address, said):
    node = make_node(COMETBFT_0_40, "node", transport=transport, chain_id="noise-1")
    if transport is Transport.NOISE:
        node.admit(STRANGER)
    cluster = ended.enter_context(replicas_for(node, replicas=1, addresses=[address(node.laddr)]))
    cluster.start_all()
    node.start()
    wait_until(lambda: said in cluster.logs(), 20.0, f"the replica says {said!r}", cluster.logs)
