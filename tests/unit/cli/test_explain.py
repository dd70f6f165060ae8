"""`cmkms explain`: what an operator finds by typing an event, a code or an everyday word."""

import pytest


@pytest.mark.parametrize(
    ("typed", "section"),
    [
        *((word, "host-rebooted") for word in ("reboot", "restart")),
        *((word, "host-restored") for word in ("rollback", "snapshot", "restore")),
        *((word, "danger-another-signer") for word in ("split brain", "Split-Brain", "double sign")),
        *((word, "missing-blocks") for word in ("missed blocks", "slow", "latency")),
        ("halted", "chain-halted"),
        ("jailed", "jailed"),
        ("disk full", "disk-full"),
        ("leaked key", "key-exposed"),
    ],
)
def test_everyday_word_leads_to_its_incident(operator, typed, section):
    assert operator.run("explain", *typed.split()).out.splitlines()[3] == f"  See docs/INCIDENTS.md#{section}"
