"""Text from a peer keeps its quotation marks paired, and cannot escape the quotes around it."""

import pytest

from cmkms.common.binary import quoted


@pytest.mark.parametrize(
    ("text", "inside"),
    [
        ('the store said "access denied"', "the store said 'access denied'"),
        ('"a b" is not "c d"', "'a b' is not 'c d'"),
        ('"already quoted"', "already quoted"),
        ('"run `cmkms status`"', "'run 'cmkms status''"),
        ('"', "'"),
    ],
)
def test_text_is_the_same_after_any_number_of_hops(text, inside):
    assert quoted(text) == quoted(quoted(text)) == f'"{inside}"'
