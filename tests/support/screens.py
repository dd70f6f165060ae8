"""Read the output of `cmkms status`."""

import re


def unwrapped(printed):
    """Join each wrapped line with its continuations, which are indented."""
    return re.sub(r"\n +", " ", printed)
