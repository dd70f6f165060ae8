"""A chain counts as on standby only on evidence that its node is running the other side of a fork."""

from math import inf
from types import SimpleNamespace

import pytest

from cmkms.diagnosis.status.standby import running_instead
from cmkms.monitoring.on_chain import OnChain

LIVE = OnChain(height=5)
ELSEWHERE = OnChain(trouble="it is on another chain")


@pytest.mark.parametrize(
    ("own", "other", "is_on_standby"),
    [
        pytest.param((inf, ELSEWHERE), (1, LIVE), True, id="prepared"),
        pytest.param((60, None), (1, None), True, id="left behind, without rpc"),
        pytest.param((inf, ELSEWHERE), (inf, LIVE), True, id="no vote since startup"),
        pytest.param((inf, None), (inf, None), False, id="no evidence"),
        pytest.param((1, ELSEWHERE), (inf, LIVE), False, id="the node still votes on it"),
        pytest.param((inf, LIVE), (1, ELSEWHERE), False, id="the node has missed the fork"),
    ],
)
def test_standby_needs_evidence(own, other, is_on_standby):
    """Each side is given as the seconds since its last request, and what `rpc` shows."""
    chain, sibling = (
        SimpleNamespace(chain_id=name, on_chain=SimpleNamespace(monitored_report=report))
        for name, (_, report) in (("own", own), ("other", other))
    )
    recent = SimpleNamespace(quiet_seconds={"own": own[0], "other": other[0]}.get)
    assert running_instead(chain, [sibling], recent) is (sibling if is_on_standby else None)
