"""A relay that still lists former members is reported before its quorum can block a key rotation."""

import pytest
from msgspec.structs import replace

from cmkms.cli.commands.key_rotation import _check_relays
from cmkms.core.errors import OperatorError
from cmkms.diagnosis.summary import summary
from tests.support.statuses import CHAIN, found, judged


def behind_relay(quorum):
    direct, relayed = CHAIN.connections
    return replace(CHAIN, connections=(direct, replace(relayed, relay="a", relay_quorum=quorum)))


@pytest.mark.parametrize("quorum", [0, 1, 2])
def test_relay_that_needs_at_most_a_majority_is_not_reported(quorum, capsys):
    _check_relays(behind_relay(quorum))
    assert (behind_relay(quorum).relay_notice, capsys.readouterr().err) == (None, "")


def test_relay_that_needs_every_member_gets_a_warning(capsys):
    _check_relays(behind_relay(3))
    assert "unix:///run/n.sock needs 3 replicas" in capsys.readouterr().err
    assert summary(judged(found(behind_relay(3)))).explanation == str(behind_relay(3).relay_notice)


def test_relay_that_needs_more_than_all_members_prevents_rotation():
    with pytest.raises(OperatorError, match="List only a, b, c in its `replica` setting"):
        _check_relays(behind_relay(4))
