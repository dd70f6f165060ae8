"""Count each validator's nil and missing precommits on a Cosmos SDK chain whose four validators use different signers.

One validator signs through three cmkms replicas, one through tmkms, and two with their nodes' own key files. All have
the same settings and are connected to each other. The first three have equal stakes, so only their signers differ.
Run it with `python -m tests.chain.nil_votes`. The results are in benchmarks/README.md.
"""

import argparse
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from tests.chain.chain import READY_SECONDS, replicas_for
from tests.chain.commits import Flag
from tests.chain.other_signers import Tmkms
from tests.chain.sdk import BLOCKS_SECONDS, SdkNode, connect, create_genesis
from tests.support.binaries import MINID, TMKMS, Unavailable, binary
from tests.support.timeouts import wait_until

SIGNERS = ("cmkms", "tmkms", "key-file-1", "key-file-2")
CONSENSUS = {"timeout_propose": "3s", "timeout_commit": "1s", "peer_gossip_sleep_duration": "100ms"}
"""CometBFT's defaults."""
FIRST_HEIGHT = 5
"""The first height that counts. The nodes are still connecting to each other before that."""


def start_chain(directory: Path, stack: ExitStack, last_stake: int) -> dict[str, SdkNode]:
    """Start the validators and their signers, and return the nodes by signer."""
    nodes = {signer: SdkNode(directory / signer) for signer in SIGNERS}
    for node in nodes.values():
        stack.callback(node.close)
        node.configure("consensus", **CONSENSUS)
    connect([*nodes.values()])
    stakes = {node: (last_stake if signer == SIGNERS[-1] else 1, ()) for signer, node in nodes.items()}
    create_genesis([*nodes.values()], stakes, window=1_000_000)
    with_cmkms = nodes["cmkms"]
    with_tmkms = nodes["tmkms"]
    for node in (with_cmkms, with_tmkms):
        node.use_remote_signer()

    cluster = stack.enter_context(replicas_for(with_cmkms))
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    tmkms = Tmkms(with_tmkms.directory, with_tmkms)
    stack.callback(tmkms.stop)
    tmkms.start()
    for node in nodes.values():
        node.start()
    for node in nodes.values():
        wait_until(lambda node=node: node.height() >= FIRST_HEIGHT, BLOCKS_SECONDS, "the first blocks", node.logs)
    return nodes


def count_precommits(nodes: dict[str, SdkNode]) -> dict[str, Counter[Flag]]:
    """Return how often each kind of precommit appears in the final commits, by signer."""
    observer = nodes[SIGNERS[-1]]
    signer_of = {node.ask("status")["validator_info"]["address"]: signer for signer, node in nodes.items()}
    order = [signer_of[validator["address"]] for validator in observer.ask("validators")["validators"]]
    counts = {signer: Counter[Flag]() for signer in nodes}
    for height in range(FIRST_HEIGHT, observer.height()):
        signatures = observer.ask("commit", height=str(height))["signed_header"]["commit"]["signatures"]
        for signer, signature in zip(order, signatures, strict=True):
            counts[signer][Flag(signature["block_id_flag"])] += 1
    return counts


def main() -> int:
    """Run the chain, print the counts and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30.0, help="how long the chain runs (default: 30)")
    parser.add_argument("--stake", type=int, default=1, help="the last validator's stake; the others have 1 each")
    wanted = parser.parse_args()
    try:
        for program in (MINID, TMKMS):
            binary(program)
    except Unavailable as reason:
        parser.error(str(reason))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-bench-")))
        nodes = start_chain(directory, stack, wanted.stake)
        time.sleep(60 * wanted.minutes)
        for signer, flags in count_precommits(nodes).items():
            sys.stdout.write(
                f"{signer}: {flags[Flag.NIL]} nil and {flags[Flag.ABSENT]} missing in {flags.total():,} blocks\n"
            )
    return 0


if __name__ == "__main__":
    sys.exit(main())
