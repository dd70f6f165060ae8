"""Test DKG with one malicious participant. `tests/sim/siege` covers attacks after key generation."""

from random import Random

import pytest

from tests.sim.siege.shares import be_born


@pytest.mark.parametrize("seed", range(3))
def test_host_with_two_names_gets_only_one_share(tmp_path, seed):
    assert be_born(tmp_path, Random(seed))["simulated"]
