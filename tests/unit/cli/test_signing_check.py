"""The checks around a membership change finish with many chains, although the peers' answers expire."""

from math import inf
from types import SimpleNamespace

import pytest

from cmkms.cli import deadline as deadline_module
from cmkms.cli import terminal
from cmkms.cli.commands.cluster import signing_check
from cmkms.cli.commands.cluster.signing_check import SigningCheck
from cmkms.cli.deadline import Deadline
from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.core.errors import UnavailableError
from cmkms.replica.control.replies import AccessReply
from cmkms.replica.control.requests import PlanChange
from cmkms.replica.peers.access_survey import _CURRENT_SECONDS
from tests.unit.signing.fakes import ManualClock

CHAINS = 250
REQUEST_SECONDS = 0.02
"""So long that an answer expires before a pass over all chains has ended."""
MEMBERS = ["old", "new"]


class Chain:
    """A `ReplicaClient` whose replica replies with the peers' answers to its previous question, if still current."""

    def __init__(self, name, clock):
        self.chain = name
        self.new_reception = Reception.SERVED
        self._clock = clock
        self._asked_at = -inf

    def call(self, request):
        self._clock.advance(REQUEST_SECONDS)
        if isinstance(request, PlanChange):
            return SimpleNamespace(
                key_id=self.chain,
                has_effect=True,
                members=MEMBERS,
                former_members=MEMBERS,
                new=["new"],
                unavailable=[],
                quorum_size=2,
            )
        receptions = {"old": Reception.SERVED}
        if self._clock.now - self._asked_at <= _CURRENT_SECONDS:
            receptions["new"] = self.new_reception
        self._asked_at = self._clock.now
        access = {
            name: ChainAccess(self.chain, (NodeAccess("node:1", reception),), has_own_proof=True)
            for name, reception in receptions.items()
        }
        return AccessReply(
            me="old",
            members={},
            fingerprints={},
            is_served=True,
            access=access,
            older_peers=[],
            obstacles={},
            needs_confirmation=False,
        )


@pytest.fixture
def chains(monkeypatch):
    clock = ManualClock()
    for module in (terminal, deadline_module, signing_check):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=clock.advance))
    return [Chain(f"c-{number}", clock) for number in range(CHAINS)]


def test_slow_replica_is_checked_before_and_after_the_change(chains, capsys):
    check = SigningCheck(chains)
    check.require_viable(PlanChange(), Deadline(60))
    check.wait_until_signing(["new"], Deadline(60))
    assert capsys.readouterr().out == "new can sign.\n"


def test_last_chain_can_still_prevent_the_change(chains):
    chains[-1].new_reception = Reception.UNREACHABLE
    with pytest.raises(UnavailableError, match=chains[-1].chain):
        SigningCheck(chains).require_viable(PlanChange(), Deadline(60))


@pytest.mark.parametrize("seconds", [0, 0.01, 2])
def test_chains_that_were_not_checked_do_not_count_as_signing(chains, capsys, seconds):
    SigningCheck(chains).wait_until_signing(["new"], Deadline(seconds))
    assert capsys.readouterr().out.endswith("Check `cmkms status` later.\n")
