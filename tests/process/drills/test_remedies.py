"""Tests for extracting remedies from refusals: which command to run, and on which replica."""

import pytest

from tests.process.drills.remedies import Remedy, remedies_in

REPLICAS = ["kms-0", "kms-1", "kms-2"]


@pytest.mark.parametrize(
    ("message", "replicas"),
    [
        ("Run `cmkms shares renew` first", ["kms-0"]),
        ("Run `sudo -u cmkms cmkms shares renew --home /var/lib/cmkms`", ["kms-0"]),
        ("kms-1 is behind. Run `cmkms shares renew` on kms-2", ["kms-2"]),
        ("On kms-1 and kms-2, run `cmkms shares renew`", ["kms-1", "kms-2"]),
        ("cmkms: kms-1 has not approved kms-2. Run `cmkms shares renew` there", ["kms-1"]),
        ("Run `cmkms shares renew` on every replica", REPLICAS),
    ],
)
def test_remedy_is_run_on_the_replica_that_the_message_names(message, replicas):
    assert remedies_in(message, "kms-0", REPLICAS) == [Remedy(name, ("shares", "renew")) for name in replicas]


@pytest.mark.parametrize("message", ["`cmkms status` shows more", "Run `cmkms cluster add LINE`", "Run this again"])
def test_diagnostics_and_placeholders_are_not_remedies(message):
    assert remedies_in(message, "kms-0", REPLICAS) == []
