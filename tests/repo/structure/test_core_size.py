"""The limit on the core's size, which must never reward dense code."""

import pytest

from tests.repo.structure.core_size import check, count_branches


@pytest.mark.parametrize(
    ("packed", "unpacked", "branches"),
    [
        ("a, b = f(g()), 2", '"""Why."""\n\n# Why.\nc = g()\na = f(c)\nb = 2', 0),
        ("a = b if c else d", "if c:\n a = b\nelse:\n a = d", 1),
        ("if a or b or c: return", "if a: return\nif b: return\nif c: return", 3),
        ("if a and b: f()", "both = a and b\nif both: f()", 2),
        ("a < b < c", "a < b and b < c", 1),
        ("[c for a in b for c in a if c]", "for a in b:\n for c in a:\n  if c: d.append(c)", 3),
        ("[a async for a in b]", "async for a in b: c.append(a)", 1),
        ("while a and b: f()", "while a:\n if not b: break\n f()", 2),
        ("with suppress(OSError): f()", "try: f()\nexcept OSError: pass", 1),
        ("assert a", "if not a: raise AssertionError", 1),
        ("match a:\n case 1 | 2 if b: f()\n case _: g()", "if (a == 1 or a == 2) and b: f()\nelse: g()", 3),
    ],
)
def test_explaining_or_unpacking_code_costs_nothing(packed, unpacked, branches):
    assert count_branches(packed) == count_branches(unpacked) == branches


def test_check_fails_only_above_the_limit(tmp_path):
    (tmp_path / "guard").mkdir()
    for name in ("key.py", "guard/decide.py"):
        (tmp_path / name).write_text("if a: f()")
    check(tmp_path, 2)
    with pytest.raises(SystemExit, match="has 2 branches, and the limit is 1"):
        check(tmp_path, 1)
