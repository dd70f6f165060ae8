"""Check safety and liveness with honest operators, and that each guard verification rule is necessary."""

import pytest

from cmkms.core.errors import GuardBugError
from cmkms.core.guard import verifier
from cmkms.core.guard.trust_transitions import Vouched
from cmkms.replica.filters.vote_filters import VoteFilters
from tests.sim.cluster.operators import change, renew_guard
from tests.sim.honest.scenario import LIVES, MISSED, STEPS, Life

MOST_SEEDS = 60


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(("rpc", "forgets"), LIVES)
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_honest_run_is_safe_and_live(tmp_path, seed, rpc, forgets, size):
    Life(tmp_path, seed, size, rpc, forgets=forgets).run(STEPS)


def accept_all(product):
    product.setattr(verifier, "may_accept", lambda *_: True)
    product.setattr(VoteFilters, "screen", lambda *_: None)


def believe_one_guard(product):
    product.setattr(verifier, "majority", lambda _members: 1)


def trust_each_start(product):
    def start(verifier, record, liveness, start=verifier.GuardVerifier.start):
        verifier.apply(Vouched())
        start(verifier, record, liveness)

    product.setattr(verifier.GuardVerifier, "start", start)


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "leave_out",
    [trust_each_start, *(pytest.param(rule, marks=pytest.mark.slow) for rule in (accept_all, believe_one_guard))],
)
def test_removing_verification_rule_causes_double_sign(tmp_path, monkeypatch, leave_out):
    leave_out(monkeypatch)
    for seed in range(MOST_SEEDS):
        folder = tmp_path / str(seed)
        folder.mkdir()
        try:
            Life(folder, seed, 3, "sentry", forgets=True).run(STEPS)
        except (AssertionError, GuardBugError) as error:
            # The judge also watches the simulated disk, so it can raise in the middle of a guard's write.
            if "two messages" in str(error.__cause__ or error):
                return
    raise AssertionError("nobody signs twice without it")


@pytest.mark.parametrize("asked", ["own", "sentry", "none"])
def test_majority_of_new_members_waits_for_a_new_block_unless_proof_is_turned_off(tmp_path, asked):
    """One replica grows to three. The new guards cannot prove that they are new, so they verify against the chain."""
    life = Life(tmp_path, 1, 3, asked, forgets=False)
    cluster = life.cluster
    life.chain.needs_key = False

    def assert_resumes():
        first, *_, last = (life.block() for _ in range(MISSED[asked] + 1))
        assert (first, last) == (asked == "none", True)

    change(cluster, "node-0", "node-0")
    assert_resumes()
    renew_guard(cluster, "node-1")
    renew_guard(cluster, "node-2")
    change(cluster, "node-0", *cluster.hosts)
    assert_resumes()
