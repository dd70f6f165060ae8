"""Which endpoint monitoring follows when they show different chains."""

import pytest

from cmkms.monitoring.on_chain import Block, Presence
from cmkms.nodes.rpc.agreement import find_contradicted


def chain(tip, age=0, presence=Presence.SIGNED):
    """Return the last blocks of a chain with one block a second, whose tip is `age` seconds old."""
    return {tip - back: Block(presence, 0, 1e9 - age - back) for back in range(8)}


@pytest.mark.parametrize(
    ("shown", "contradicted"),
    [
        pytest.param([chain(500), chain(499, 1), {}], [], id="in step or down"),
        pytest.param([chain(600), chain(500, 100)], [], id="behind, along with our node"),
        pytest.param([chain(9000, 60), chain(500)], ["a"], id="before a reset"),
        pytest.param([chain(500), chain(10**9)], ["b"], id="absurd tip"),
        pytest.param([chain(500), chain(20)], ["b"], id="private chain with the same ID"),
        pytest.param([chain(500), chain(900), chain(900)], ["a"], id="outvoted, along with our node"),
        pytest.param([chain(501), chain(tip=500, age=1, presence=Presence.MISSED)], ["a"], id="hides misses"),
    ],
)
def test_highest_tip_is_followed_unless_it_is_contradicted(shown, contradicted):
    assert [*find_contradicted(dict(zip("abc", shown, strict=False)), node_height=502)] == contradicted
