"""Deterministic fault injection campaigns against the simulated cluster.

`run_seed` is the stable entry point. It runs one seed and returns the trace and any violations instead of raising an
exception.
"""

from tests.sim.campaign.plan import ALL_KINDS
from tests.sim.campaign.run import Outcome, run_seed

__all__ = ["ALL_KINDS", "Outcome", "run_seed"]
