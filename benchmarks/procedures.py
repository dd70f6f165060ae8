"""Benchmark the guide's procedures: installing, joining, taking over and going back. See README.md.

The operator acts without delay, and the nodes are simulated, so the times are what cmkms itself adds.
"""

import argparse
import asyncio
import json
import os
import subprocess
import tempfile
import time
from base64 import b64encode
from collections import defaultdict
from collections.abc import Generator
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

from benchmarks.chain_cluster import MEMBERS, TIMEOUT, ChainCluster, run_command
from benchmarks.signers import Release, releases_to_compare
from benchmarks.voters import Voter, start_voters, vote_at_once, vote_during
from judge.signer_process import free_port
from tests.support.moving_validator import MovingValidator
from tests.support.old_signers import tmkms_config, write

VOTES_PER_SECOND = 20.0
"""The total vote rate of all chains while a replica joins."""
LAST_HEIGHT = 100
"""The height of the imported signer's last vote."""
TOTAL = "total"

type Durations = dict[tuple[str, str], list[float]]
"""The seconds that each run took, by procedure and step."""


class Stopwatch:
    """Collects the durations of one release's steps. Nothing between two steps counts."""

    def __init__(self) -> None:
        self._durations: Durations = defaultdict(list)

    @contextmanager
    def step(self, procedure: str, step: str) -> Generator[None]:
        begun = time.monotonic()
        yield
        self._durations[procedure, step].append(time.monotonic() - begun)

    def medians(self) -> dict[tuple[str, str], float]:
        """Return the median of each step, and after each procedure's steps the median of their sum."""
        medians = {}
        for procedure in dict.fromkeys(procedure for procedure, _ in self._durations):
            steps = {name: runs for name, runs in self._durations.items() if name[0] == procedure}
            medians |= {name: median(runs) for name, runs in steps.items()}
            medians[procedure, TOTAL] = median(map(sum, zip(*steps.values(), strict=True)))
        return medians


async def install_and_join(release: Release, chains: int, watch: Stopwatch) -> None:
    """Set up a cluster with a new key, and then replace a replica in each way that the release has."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-procedures-")))
        voters = await start_voters(stack, chains)
        with watch.step("installing", "cluster init"):
            cluster = stack.enter_context(closing(ChainCluster(directory, _addresses(voters), release)))
        await _start_signing(cluster, voters, watch, "installing", "--never-signed")
        await vote_at_once(voters)

        replacements = {"joining by hand": cluster.start_replacement}
        if "--address" in run_command(release, "cluster", "invite", "--help", check=False):
            replacements["joining by invitation"] = cluster.start_invited_replacement
        for procedure, start_replacement in replacements.items():
            cluster.kill(MEMBERS[-1])
            await vote_at_once(voters)
            with watch.step(procedure, "init"):
                line = await asyncio.to_thread(start_replacement, MEMBERS[-1])
            with watch.step(procedure, "start and cluster add"):
                await vote_during(asyncio.to_thread(cluster.add, line), voters, VOTES_PER_SECOND)


async def import_and_export(release: Release, chains: int, watch: Stopwatch) -> None:
    """Move the chains of a tmkms to a cluster, and export their states for the way back."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-procedures-")))
        voters = await start_voters(stack, chains, first_height=LAST_HEIGHT + 1)
        nodes = _addresses(voters)
        tmkms = _write_tmkms(directory / "tmkms", nodes)
        with watch.step("taking over by import", "import"):
            cluster = stack.enter_context(closing(ChainCluster(directory / "homes", nodes, release, source=tmkms)))
        await _start_signing(cluster, voters, watch, "taking over by import", f"--from={tmkms}")
        await vote_at_once(voters)

        for voter in voters:
            await voter.node.stop()
        with watch.step("going back by export", "state export of each chain"):
            for chain in nodes:
                cluster.run(MEMBERS[0], "state", "export", chain, "--to=tmkms")


def take_over_and_go_back(release: Release, watch: Stopwatch, *, with_tmkms: bool) -> None:
    """Follow the quick start, which moves one chain to a standalone replica and back. A block takes 0.1 s."""
    old_signer = "tmkms" if with_tmkms else "a node"
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-procedures-")))
        validator = MovingValidator(directory, stack, with_tmkms=with_tmkms)
        old = validator.old
        home = f"--home={directory / 'home'}"
        flags = [*old.init_flags, f"--raft-addr={validator.peer_address}", f"--http-addr=127.0.0.1:{free_port()}"]
        if with_tmkms:
            validator.node.start()
        else:
            flags.append(f"--validator-addr={validator.node.address}")

        procedure = f"taking over from {old_signer}"
        with old.running(), watch.step(procedure, "init --from"):
            run_command(release, "init", f"--from={old.path}", *flags, home)
        if not with_tmkms:
            validator.switch_node()
        with watch.step(procedure, "start and cluster activate"):
            replica = stack.enter_context(
                subprocess.Popen((*release.command, "start", home), stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)
            )
            stack.callback(replica.kill)
            run_command(release, "cluster", "activate", "--yes", TIMEOUT, home)

        if not with_tmkms:
            validator.node.stop()
        with watch.step(f"going back to {old_signer}", "state export --to"):
            run_command(release, "state", "export", f"--to={old.path}", home)


async def _start_signing(
    cluster: ChainCluster, voters: list[Voter], watch: Stopwatch, procedure: str, starting_point: str
) -> None:
    with watch.step(procedure, "start and cluster wait"):
        cluster.start(*MEMBERS)
        await asyncio.gather(*(voter.node.pub_key() for voter in voters))
        await asyncio.to_thread(cluster.wait_until_connected)
    with watch.step(procedure, "cluster activate"):
        await asyncio.gather(vote_at_once(voters), asyncio.to_thread(cluster.activate, starting_point))


def _addresses(voters: list[Voter]) -> dict[str, str]:
    return {voter.node.chain_id: voter.node.address for voter in voters}


def _write_tmkms(directory: Path, nodes: dict[str, str]) -> Path:
    """Write the files of a tmkms that has signed for these chains, each with its own key, and return its settings."""
    tables = []
    for chain, address in nodes.items():
        key = directory / f"{chain}.key"
        state = directory / f"{chain}-consensus.json"
        write(key, b64encode(os.urandom(32)).decode())
        key.chmod(0o600)
        write(state, json.dumps({"height": str(LAST_HEIGHT), "round": "0", "step": 2, "block_id": None}))
        tables.append(tmkms_config(chain, address, state=state, identity=directory / "identity.key", key=key))
    config = directory / "tmkms.toml"
    write(config, "".join(tables))
    return config


def _measure(releases: list[Release], chains: int, rounds: int) -> None:
    """Run every procedure on each release in turn, so that a busy host slows them alike, and print the medians."""
    watches = {release: Stopwatch() for release in releases}
    for _ in range(rounds):
        for procedures in (install_and_join, import_and_export):
            for release, watch in watches.items():
                asyncio.run(procedures(release, chains, watch))
        for with_tmkms in (False, True) if chains == 1 else ():
            for release, watch in watches.items():
                take_over_and_go_back(release, watch, with_tmkms=with_tmkms)

    ours, *others = (watch.medians() for watch in watches.values())
    for name, seconds in ours.items():
        earlier = "".join(f"{other[name]:10.2f}{seconds / other[name]:7.2f}" for other in others if name in other)
        procedure, step = name
        print(f"{chains:6}  {procedure:26}{step:28}{seconds:8.2f}{earlier}", flush=True)


def main() -> None:
    """Run the benchmark, and print the results for each number of chains."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--chains", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--rounds", type=int, default=3, help="how often to run each procedure")
    parser.add_argument("--against", metavar="COMMIT", help="also measure this earlier commit")
    options = parser.parse_args()
    earlier = f"{options.against:>10}{'ratio':>7}" if options.against else ""
    print(f"{'chains':8}{'procedure':26}{'step':28}{'seconds':>8}{earlier}")
    with releases_to_compare(options.against) as releases:
        for chains in options.chains:
            _measure(releases, chains, options.rounds)


if __name__ == "__main__":
    main()
