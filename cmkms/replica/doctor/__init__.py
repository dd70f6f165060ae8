"""Finds what would keep a replica from signing. Each finding has a fact and a remedy.

`cmkms start` and `cmkms config check` check `home`, and `cmkms doctor` checks all. Nothing here changes anything.
"""

from __future__ import annotations

from msgspec import Struct

from cmkms.monitoring.status import Tone
from cmkms.problems import Problem


class Finding(Struct, frozen=True):
    """The result of one check: the fact and, unless it is good, the remedy."""

    kind: Tone
    about: str
    text: str
    code: str = ""
    """The entry of the manual that explains it, if there is one."""

    @classmethod
    def of(cls, kind: Tone, about: str, problem: Problem) -> Finding:
        return cls(kind, about, str(problem), problem.code)
