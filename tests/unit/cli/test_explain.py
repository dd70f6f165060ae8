"""`cmkms explain`: what an operator finds by typing an event, a code or an everyday word."""

import re

import pytest


def first_code(operator, typed):
    said = operator.run("explain", "--", typed)
    assert said.code == 0, said.err
    return re.search(r"\((\S+)\)$", said.out.splitlines()[0])[1]


@pytest.mark.parametrize(
    ("event", "code"),
    [
        ("who signs has changed", "members-changed"),
        ("the peer list is not who signs", "peer-list-outdated"),
        ("the event loop complains", "bug"),
        ("a roster is not taken", "members-rejected"),
        ("--threshold-override begins", "kms-threshold-changed"),
        ("A GUARD WENT BACKWARDS", "guard-rolled-back"),
        ("backwards", "guard-rolled-back"),
        ("FUSE BLOWN: nothing is signed any more", "guard-stopped"),
        ('{"level":"error","event":"a replica gave a wrong signature share"}', "wrong-share"),
    ],
)
def test_released_event_name_finds_its_entry(operator, event, code):
    assert first_code(operator, event) == code
