"""Count the double-signs of tmkms and of a standalone cmkms replica under the same simulated power failures.

Each signer keeps its state on a drive that loses unflushed writes (`tests/support/power/drive.py`). The power fails
while it is signing, and the first request after the restart is for a different block at the height, round and step of
its last signature. This requires root. See README.md.
"""

import argparse
import asyncio
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import IO

from benchmarks.signers import TMKMS_STATE, configure_tmkms
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CmkmsProcess, RunningProgram, launch
from tests.support.binaries import TMKMS, Unavailable, binary
from tests.support.power.harness import PowerCutHarness, RequestOutcome
from tests.support.power.isolation import run_isolated
from tests.support.power.observer import another_block
from tests.support.provenance import provenance

ANSWER_SECONDS = 10.0
"""How long the conflicting request is retried. tmkms refuses an old height by closing the connection."""


def tmkms_harness(executable: Path) -> type[PowerCutHarness]:
    """Return a harness that runs tmkms in place of a standalone replica, with the key from that replica's home."""

    class TmkmsProcess(CmkmsProcess):
        _arguments: Sequence[str] = ()

        def _launch(self, _arguments: Sequence[str], log: IO[bytes]) -> RunningProgram:
            (address,) = self._validator_addrs
            self._arguments = self._arguments or configure_tmkms(self.home, self.chain_id, address, self.key_file)
            return launch([str(executable)], self._arguments, log, log)

    class TmkmsCluster(CmkmsCluster):
        replica_type = TmkmsProcess

    class TmkmsHarness(PowerCutHarness):
        cluster_type = TmkmsCluster

        def check_drives(self) -> None:
            """Do nothing, because there are no guard files."""

    return TmkmsHarness


async def measure(harness: PowerCutHarness, failures: int, seconds: float) -> dict[str, int]:
    """Run the campaign, and count how the signer responded to the conflicting requests."""
    outcomes = Counter[RequestOutcome]()
    (member,) = harness.members
    async with harness:
        for number in range(failures):
            await harness.cut_under_load(harness.members, after=harness.rng.uniform(0.0, seconds))
            await harness.attach()
            await harness.restore(harness.members)
            outcome = await harness.ask(another_block(harness.witness.released, number), ANSWER_SECONDS)
            if harness.cluster.alive:
                outcomes[outcome] += 1
            else:  # tmkms refuses to start if its state file is corrupt, which is safe.
                (harness.cluster.homes[member] / TMKMS_STATE).unlink()
                harness.cluster.start(member)
            await harness.sign_next()
    oracle = harness.witness.oracle
    return {
        "power failures": failures,
        "signatures": oracle.signed,
        "double-signs": oracle.double_signs,
        "conflicting requests signed": outcomes[RequestOutcome.SIGNED],
        "refused": outcomes[RequestOutcome.REFUSED],
        "unanswered": outcomes[RequestOutcome.HELD],
        "failures to restart": failures - outcomes.total(),
    }


def compare(wanted: argparse.Namespace, tmkms: Path, directory: Path) -> int:
    version = subprocess.run([tmkms, "version"], capture_output=True, text=True, check=True).stdout.strip()
    signers = {}
    for name, harness_type in ((f"tmkms {version}", tmkms_harness(tmkms)), ("cmkms", PowerCutHarness)):
        (folder := directory / name.split()[0]).mkdir()
        harness = harness_type(folder, 1, wanted.seed)
        signers[name] = asyncio.run(measure(harness, wanted.failures, wanted.seconds))
        print(f"{name}: " + ", ".join(f"{count:,} {what}" for what, count in signers[name].items()), flush=True)
    if wanted.json:
        wanted.json.write_text(json.dumps(provenance("power_comparison.json") | {"signers": signers}, indent=2) + "\n")
    return 0


def main() -> int:
    """Run the campaign for each signer and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--failures", type=int, default=50, help="power failures per signer (default: 50)")
    parser.add_argument("--seconds", type=float, default=10.0, help="longest time before a failure (default: 10)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--tmkms", type=Path, metavar="FILE", help=f"use this executable instead of {TMKMS}")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to this file")
    wanted = parser.parse_args()
    try:
        tmkms = wanted.tmkms or binary(TMKMS)
    except Unavailable as reason:
        parser.error(str(reason))
    return run_isolated(partial(compare, wanted, tmkms))


if __name__ == "__main__":
    sys.exit(main())
