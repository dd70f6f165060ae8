"""Undo the recursion limit that importing py_ecc raises, since deeply nested JSON would then crash the process."""

import sys

LIMIT = sys.getrecursionlimit()

import py_ecc  # noqa: E402, F401

sys.setrecursionlimit(LIMIT)
