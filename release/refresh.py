"""Rerun the campaigns and benchmarks whose published results are stale. Run it with `make results`.

The campaigns run in a temporary clone of the current commit, and a result is copied back only after its campaign has
succeeded. A failed or interrupted campaign therefore stays stale, and the next run resumes with whatever is stale.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from release.proof import COVERAGE, ROOT, digest, is_current


class Campaign(NamedTuple):
    """A published result, and the command that writes it."""

    result: str
    """The result's path in the repository."""
    arguments: str
    """What to run with `.venv/bin/python`, where `{}` stands for that path."""
    is_timed: bool = False
    """Whether other load would distort the result, so that the campaign must run alone."""
    programs: tuple[str, ...] = ()
    """The programs that the campaign expects `tests.support.binaries` to have built."""

    @property
    def name(self) -> str:
        return Path(self.result).stem


CAMPAIGNS: Final = (
    Campaign("docs/design/proof/soak.json", "-m pytest -m proof tests/chain/test_soak.py --soak-minutes 60"),
    Campaign("docs/design/proof/simulation.json", "-m tests.sim.campaign --seeds 1-400 --seconds 27 --jobs 1 --out {}"),
    Campaign("docs/design/proof/mutations.json", "-m tests.sim.mutations --table --jobs 1"),
    Campaign("docs/design/proof/verification.json", "-m tests.sim.verification --out {}"),
    Campaign("docs/design/proof/relay.json", "-m pytest -m 'slow and proof' tests/sim/relay"),
    Campaign("docs/design/proof/siege.json", "-m tests.sim.siege --seeds 20001 --minutes 19 --out {}"),
    Campaign("docs/design/proof/power.json", "-m pytest -m 'slow and proof' tests/process/faults/power"),
    Campaign("docs/design/proof/core.json", "-m tests.sim.core --minutes 15 --jobs 1 --first 1000000 --out {}"),
    Campaign("docs/design/proof/roster.json", "-m tests.sim.roster --minutes 12 --out {}"),
    Campaign("docs/design/proof/fuzzing.json", "-m tests.unit.fuzz --minutes 12 --jobs 1 --seed 40000"),
    Campaign("docs/design/proof/power_comparison.json", "-m benchmarks.power_failures --json {}", programs=("tmkms",)),
    Campaign("docs/design/spec/results.json", "-m tests.sim.spec --results {}"),
    Campaign("docs/design/proof/kills.json", "-m tests.process.faults.kills --kills 150 --seed 2000"),
    Campaign("docs/design/proof/outages.json", "-m tests.chain.outages --out {}", is_timed=True),
    Campaign(
        "docs/design/proof/liveness.json",
        "-m tests.process.faults.partitions.liveness --times 3 --json {}",
        is_timed=True,
    ),
    Campaign("docs/design/proof/precommits.json", "-m pytest -m slow tests/chain/test_leader_kills.py", is_timed=True),
    Campaign(
        "docs/design/proof/failover.json", "benchmarks/failover.py --case leader --blows 12 --json {}", is_timed=True
    ),
    Campaign(
        "docs/design/proof/latency.json",
        "benchmarks/sign_latency.py --transport tcp --tmkms .cache/go-bin/tmkms@0.15.0/bin/tmkms --json {}",
        is_timed=True,
        programs=("tmkms",),
    ),
)
"""Roughly the longest first, so that no core is left with a long campaign at the end."""

_PYTHON: Final = ".venv/bin/python"
_PROGRAM_CACHE: Final = ".cache/go-bin"
_LOGS: Final = ROOT / "build/results"
_POLL_SECONDS: Final = 0.1


class _Run:
    """A campaign's process in the clone."""

    def __init__(self, campaign: Campaign, clone: Path) -> None:
        self._campaign = campaign
        self._clone = clone
        self._started = time.monotonic()
        self._log = _LOGS / f"{campaign.name}.log"
        command = [_PYTHON, *shlex.split(campaign.arguments.format(campaign.result))]
        environment = os.environ | {"CMKMS_TEST_RESULTS": str(clone / "docs/design/proof")}
        print(f"{campaign.name}: started", flush=True)
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                command, cwd=clone, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def collect(self) -> None:
        """Publish the result of the finished campaign, or report why there is none."""
        result = self._campaign.result
        if self.process.returncode != 0:
            outcome = f"FAILED; see {self._log}"
        elif not is_current(result, self._clone):
            outcome = f"wrote no result, perhaps because this host lacks a tool; see {self._log}"
        else:
            Path(shutil.copy(self._clone / result, _LOGS)).replace(ROOT / result)
            outcome = f"passed in {(time.monotonic() - self._started) / 60:.0f} min"
        print(f"{self._campaign.name}: {outcome}", flush=True)


def _run_all(campaigns: Sequence[Campaign], clone: Path, jobs: int) -> None:
    waiting = list(campaigns)
    running = list[_Run]()
    try:
        while waiting or running:
            if waiting and len(running) < jobs:
                running.append(_Run(waiting.pop(0), clone))
            time.sleep(_POLL_SECONDS)
            for run in [run for run in running if run.process.poll() is not None]:
                running.remove(run)
                run.collect()
    finally:
        for run in running:  # Ctrl-C reaches them too, and they need the clone until they have stopped.
            run.process.wait()


def _prepare(clone: Path, campaigns: Sequence[Campaign]) -> None:
    """Clone the current commit, and install what the campaigns need."""
    run = partial(subprocess.run, cwd=clone, check=True)
    run(["git", "-c", "advice.detachedHead=false", "clone", "--quiet", ROOT, "."])
    if any(digest(files) != digest(files, clone) for files in {COVERAGE[each.result] for each in campaigns}):
        sys.exit("the code has uncommitted changes, but a result must name the commit that it tested; commit them")
    cache = Path(os.environ.get("CMKMS_TEST_CACHE") or ROOT / _PROGRAM_CACHE).resolve()
    for directory in (cache, (clone / _PROGRAM_CACHE).parent, _LOGS):
        directory.mkdir(parents=True, exist_ok=True)
    (clone / _PROGRAM_CACHE).symlink_to(cache)
    run(["make", "--no-print-directory", "venv", "VENV=.venv"])
    if programs := {program for campaign in campaigns for program in campaign.programs}:
        # If a build fails, so do the campaigns that need it, but the others are still worth running.
        run([_PYTHON, "-m", "tests.support.binaries", *programs], check=False)


def refresh(campaigns: Sequence[Campaign], jobs: int) -> list[Campaign]:
    """Run the campaigns whose results are stale, and return those that still are."""
    if stale := [campaign for campaign in campaigns if not is_current(campaign.result)]:
        with TemporaryDirectory(prefix="cmkms-results-") as directory:
            clone = Path(directory)
            _prepare(clone, stale)
            _run_all([campaign for campaign in stale if not campaign.is_timed], clone, jobs)
            _run_all([campaign for campaign in stale if campaign.is_timed], clone, 1)
    return [campaign for campaign in campaigns if not is_current(campaign.result)]


def main() -> None:
    """Exit with 1 if any of the chosen results is still stale."""
    names = [campaign.name for campaign in CAMPAIGNS]
    parser = argparse.ArgumentParser(prog="python -m release.refresh", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="refresh only these results (default: all)")
    chosen = parser.parse_args().names or names
    if unknown := [name for name in chosen if name not in names]:
        parser.error(f"there is no result named {unknown[0]}; choose from: {', '.join(sorted(names))}")
    try:
        stale = refresh([each for each in CAMPAIGNS if each.name in chosen], len(os.sched_getaffinity(0)))
    except KeyboardInterrupt:
        sys.exit("interrupted; the finished results are saved, and `make results` resumes with the rest")
    except subprocess.CalledProcessError as error:
        sys.exit(f"no campaign has run, because `{error.cmd[0]}` failed to set up the clone")
    if stale:
        sys.exit(f"still stale: {', '.join(campaign.name for campaign in stale)}")
    print("the results are current")


if __name__ == "__main__":
    main()
