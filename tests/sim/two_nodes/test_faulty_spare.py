"""Whatever is wrong with one node, the validator does as well as the healthy node alone, and the status names it."""

from itertools import product

import pytest

from tests.sim.two_nodes import faults
from tests.sim.two_nodes.allowances import unexcused_losses
from tests.sim.two_nodes.conditions import Conditions
from tests.sim.two_nodes.trial import NAMING_SECONDS, run_with_spare

_USUAL = Conditions()
_KEY_NEEDED = Conditions(needs_key=True)

_QUICK_CASES = [
    (faults.down, _USUAL),
    (faults.hung, _USUAL),
    (faults.crashing_at_startup, _USUAL),
    (faults.crashing_between_votes, _USUAL),
    (faults.lagging_most_of_a_block, _USUAL),
    (faults.lagging_several_blocks, _USUAL),
    (faults.isolated, _KEY_NEEDED),
    (faults.rejecting_blocks, _KEY_NEEDED),
    (faults.voting_early, _USUAL),
    (faults.without_extensions, _USUAL),
    (faults.on_another_chain, _USUAL),
    (faults.with_old_testnet_data, _USUAL),
]
_HARDEST_FAULTS = (faults.down, faults.rejecting_blocks, faults.without_extensions, faults.on_old_testnet)
_SETUPS = ({"threshold": 2}, {"store_seconds": 0.02}, {"loses_leader": True})
_BLOCK_SECONDS = (0.5, 2.0)
_BOTH = (False, True)


def _every_chain():
    """Yield every fault on every kind of chain. The seeds differ, so that a fault begins at various moments."""
    for seed, options in enumerate(product(_BLOCK_SECONDS, _BOTH, _BOTH, _BOTH), start=2):
        conditions = Conditions(*options, fault_seconds=NAMING_SECONDS, seed=seed)
        for fault in faults.FAULTS:
            if conditions.has_extensions or fault is not faults.without_extensions:
                yield fault, conditions


def _every_setup():
    for setup, block_seconds, needs_key in product(_SETUPS, _BLOCK_SECONDS, _BOTH):
        for fault in _HARDEST_FAULTS:
            yield fault, Conditions(block_seconds, needs_key, fault_seconds=36, **setup)


def _params(cases, *marks):
    return [pytest.param(*case, id=f"{case[0].__name__}-{case[1]}", marks=marks) for case in cases]


@pytest.mark.parametrize(
    ("fault", "conditions"),
    [*_params(_QUICK_CASES), *_params([*_every_chain(), *_every_setup()], pytest.mark.slow)],
)
def test_faulty_spare_costs_nothing_and_is_named(fault, conditions):
    must_be_named = fault not in faults.HARMLESS
    trial = run_with_spare(conditions, fault, awaits_name=must_be_named)

    assert unexcused_losses(fault, conditions, trial) == []
    assert trial.false_pages == []
    assert trial.blame_on_healthy_node == []
    if must_be_named:
        assert trial.named_after is not None, trial.scrapes[-1]
        assert trial.named_after <= NAMING_SECONDS
