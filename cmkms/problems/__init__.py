"""The catalogue of everything that can be wrong: each problem's code, message, explanation and remedy.

Code that detects a condition returns a `Problem`, and code that shows it calls `str`. No logic reads a message, so any
sentence here can be reworded without changing behaviour. A command raises instead, with a `Problem` as the argument
of its error if the status may show it. `manual.toml` explains each code.
"""

from cmkms.problems.problem import Problem, Remedy, Verbatim, all_of, problem_of, text_of

__all__ = ["Problem", "Remedy", "Verbatim", "all_of", "problem_of", "text_of"]
