"""Limit the size of the safety core, so that it can be audited in a day. `make lint` runs this.

Size is the number of branches that a reader has to follow. Comments, names and intermediate results cost nothing, and a
compact form costs as much as the statements that it stands for.
"""

import ast
import sys
from pathlib import Path

MAX_BRANCHES = 804
"""Lower this when the core shrinks. To add a branch, remove another or move code out of the core."""

_CORE = Path(__file__).resolve().parents[3] / "cmkms" / "core"


def count_branches(source):
    """Count the conditions, loops, exception handlers and Boolean operators in a module's source."""
    return sum(map(_branches_of, ast.walk(ast.parse(source))))


def _branches_of(node):
    match node:
        case ast.If() | ast.IfExp() | ast.Assert() | ast.For() | ast.AsyncFor() | ast.While() | ast.ExceptHandler():
            return 1
        case ast.Call(func=ast.Name(id="suppress") | ast.Attribute(attr="suppress")):
            return 1
        case ast.comprehension(ifs=conditions):
            return 1 + len(conditions)
        case ast.BoolOp(values=operands) | ast.MatchOr(patterns=operands) | ast.Compare(comparators=operands):
            return len(operands) - 1  # `a < b < c` contains an implicit `and`.
        case ast.match_case(pattern=pattern, guard=guard):
            is_default = isinstance(pattern, ast.MatchAs) and pattern.pattern is None  # Like `else`, it tests nothing.
            return (not is_default) + (guard is not None)
    return 0


def check(core, limit):
    """Print the number of branches under the directory `core`, and exit with an error if it exceeds `limit`."""
    branches = sum(count_branches(path.read_bytes()) for path in core.rglob("*.py"))
    summary = f"the core has {branches:,} branches, and the limit is {limit:,}"
    if branches > limit:
        sys.exit(f"{summary}; remove a case, or move code that safety does not depend on out of cmkms/core")
    print(summary)  # noqa: T201 - command-line output


if __name__ == "__main__":
    check(_CORE, MAX_BRANCHES)
