"""The problem catalog: every condition reported to an operator, with its code, message and remedy.

Code that detects a condition returns a `Problem`, and code that displays it calls `str`. Logic never depends on a
message, so any sentence here can be reworded without changing behavior. Commands raise exceptions instead, passing a
`Problem` as the argument if the status may also show it. `manual.toml` explains each code.
"""

from cmkms.problems.problem import Hinted, Problem, Remedy, Verbatim, all_of, problem_of, text_of

__all__ = ["Hinted", "Problem", "Remedy", "Verbatim", "all_of", "problem_of", "text_of"]
