"""Diagnostics and preflight checks for problems that would keep a replica from signing.

Each finding states a fact and a remedy. `cmkms config check` runs only the checks in `home`, and `cmkms doctor` runs
them all. No check modifies the replica's state, and a running replica depends on none of them.
"""

from msgspec import Struct

from cmkms.monitoring.verdict import Severity
from cmkms.problems import Problem


class Finding(Struct, frozen=True):
    """The result of one check: what was found and, if it is a problem, how to fix it."""

    kind: Severity
    about: str
    text: str
    code: str = ""
    """The code of the manual entry that explains the finding, if any."""

    @classmethod
    def of(cls, kind: Severity, about: str, problem: Problem) -> Finding:
        return cls(kind, about, str(problem), problem.code)
