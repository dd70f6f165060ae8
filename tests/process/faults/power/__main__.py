"""Simulate power failures and print the results as JSON.

Usage: `python -m tests.process.faults.power --scenario all --replicas 3 --cuts 50`. Requires root for mounts and loop
devices, which it creates in private namespaces. Exits with 4 at the first violation, or with 3 and a reason if this
machine cannot simulate power failures.
"""

import argparse
import asyncio
import json
import sys
from dataclasses import asdict
from functools import partial
from pathlib import Path

from tests.process.faults.power.scenarios import SCENARIOS
from tests.support.power.harness import PowerCutHarness
from tests.support.power.isolation import run_isolated

VIOLATED = 4
"""Exit code for a violation. Python already uses 1 for an uncaught exception."""

_WITHOUT_SYNC = Path(__file__).with_name("without_sync.py")


def main(arguments):
    """Run the campaign in private namespaces and return the exit code."""
    return run_isolated(partial(_report, _parse(arguments)))


def _parse(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.process.faults.power", description=__doc__)
    parser.add_argument("--scenario", choices=sorted(SCENARIOS), default="all")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--cuts", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--without-sync", action="store_true", help="break the signer: it never syncs once it is activated"
    )
    parser.add_argument("--lying", action="append", default=[], metavar="REPLICA", help="its drive ignores flushes")
    parser.add_argument("--out", type=Path, help="write the tally there after each cut, too")
    return parser.parse_args(arguments)


def _report(given, folder):
    tally = asyncio.run(_play(given, folder))
    sys.stdout.write(_rendered(tally))
    return VIOLATED if tally.violations else 0


async def _play(given, folder):
    broken = given.without_sync
    async with PowerCutHarness(folder, given.replicas, given.seed, lying=given.lying, nothing_survives=broken) as stage:
        if broken:
            for member in stage.members:
                stage.cluster.kill(member)
                stage.cluster.replica(member).program = (sys.executable, str(_WITHOUT_SYNC))
            stage.cluster.start_all()
            await stage.sign_next()
        for _ in range(given.cuts):
            await SCENARIOS[given.scenario](stage)
            tally = stage.result()
            if given.out is not None:
                given.out.write_text(_rendered(tally), encoding="utf-8")
            if tally.violations:
                break
        return stage.result()


def _rendered(tally):
    return json.dumps(asdict(tally), indent=2) + "\n"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
