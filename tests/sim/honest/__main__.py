"""`python -m tests.sim.honest 1000`: run that many seeds of each scenario, with one and with three replicas."""

import sys
import tempfile
from itertools import product
from pathlib import Path

from tests.sim.honest.scenario import LIVES, STEPS, Life

failed = 0
for seed, (rpc, forgets), size in product(range(int(sys.argv[1])), LIVES, (1, 3)):
    with tempfile.TemporaryDirectory() as folder:
        try:
            Life(Path(folder), seed, size, rpc, forgets=forgets).run(STEPS)
        except AssertionError as error:
            failed += 1
            sys.stdout.write(f"seed {seed}, {size} replicas, rpc {rpc}, forgets: {forgets}: {error}\n")
sys.stdout.write(f"{failed} failed\n")
sys.exit(failed > 0)
