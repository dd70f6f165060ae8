"""The catalogue of everything that can be wrong: each problem's code, message, explanation and remedy.

Code that detects a condition returns a `Problem`, and code that shows it calls `str`. No logic reads a message, so any
sentence here can be reworded without changing behaviour.
"""

from cmkms.problems.problem import Problem, Remedy, Verbatim

__all__ = ["Problem", "Remedy", "Verbatim"]
