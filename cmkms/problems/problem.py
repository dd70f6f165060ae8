"""A problem as a value, with its remedy as data, and the only code that turns either into text."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import ClassVar, Final

from msgspec import Struct
from msgspec.structs import astuple

EVERY_REPLICA: Final = "every replica"
ANY_REPLICA: Final = "one replica"
"""Values of `Remedy.replica`. A replica id cannot contain a space."""


class Remedy(Struct, frozen=True, omit_defaults=True):
    """A command that ends a problem.

    Attributes:
        command: Its words, unquoted.
        replica: Where to run it: a replica id, `EVERY_REPLICA`, `ANY_REPLICA`, or empty for where the problem is.
        first: What the operator must do or check before, which no command can.
    """

    command: tuple[str, ...]
    replica: str = ""
    first: str = ""

    def render(self, here: str = "") -> str:
        """Return it for an operator who is at the replica `here`, quoted so that it can be pasted into a shell."""
        first = f"{self.first}, then " if self.first else ""
        where = f" on {self.replica}" if self.replica not in {"", here} else ""
        return f"{first}`{shlex.join(self.command)}`{where}"


class Problem(Struct, frozen=True):
    """A condition that an operator may have to know about. Each subclass is one message, and its fields the parameters.

    The templates name fields or properties in braces. A tuple is shown as a list, which the format `and` or `or`
    ends with that word, and `are` with the verb.

    Attributes:
        code: The stable name of its entry in `manual.toml`. Problems with the same cause and cure share one.
        message: The template of its text. `{run}` stands for the command.
        command: The template of the command that ends it, if there is one. Each word stays one word when filled in.
        run_on: The template of `Remedy.replica`.
        first: See `Remedy.first`.
    """

    code: ClassVar[str]
    message: ClassVar[str]
    command: ClassVar[str] = ""
    run_on: ClassVar[str] = ""
    first: ClassVar[str] = ""

    def __str__(self) -> str:
        return self.message.format_map(_Parameters(self))

    @property
    def causes(self) -> tuple[Problem, ...]:
        """The problems among its parameters."""
        values = (value if isinstance(value, tuple) else (value,) for value in astuple(self))
        return tuple(item for items in values for item in items if isinstance(item, Problem))

    @property
    def remedy(self) -> Remedy | None:
        """Its command, or else the first one of its causes."""
        if not self.command:
            return next(filter(None, (cause.remedy for cause in self.causes)), None)
        parameters = _Parameters(self)
        words = tuple(word.format_map(parameters) for word in self.command.split())
        return Remedy(words, self.run_on.format_map(parameters), self.first)

    @property
    def run(self) -> str:
        remedy = self.remedy
        return Remedy(remedy.command if remedy else ()).render()


class _Parameters:
    def __init__(self, problem: Problem) -> None:
        self._problem = problem

    def __getitem__(self, name: str) -> object:
        value = getattr(self._problem, name)
        return _List(value) if isinstance(value, tuple) else value


class _List:
    def __init__(self, items: tuple[object, ...]) -> None:
        self._separator = "; " if any(isinstance(item, Problem) for item in items) else ", "
        self._items = [str(item) for item in items]

    def __format__(self, style: str) -> str:
        most = self._separator.join(self._items[:-1])
        if style == "are":
            return f"{self:and} {'are' if most else 'is'}"
        return f"{most} {style} {self._items[-1]}" if style and most else self._separator.join(self._items)


class Verbatim(Problem, frozen=True):
    """A text from outside the catalogue: the message of an exception, or the reason that a peer has sent."""

    code = "verbatim"
    message = "{text}"

    text: str


class Several(Problem, frozen=True):
    code = "verbatim"
    message = "{problems}"

    problems: tuple[Problem, ...]


def all_of(problems: Iterable[Problem | None]) -> Problem | None:
    """Combine the problems that exist into one."""
    found = tuple(filter(None, problems))
    return Several(found) if len(found) > 1 else next(iter(found), None)


def problem_of(error: BaseException) -> Problem:
    """Return the problem that an error was raised with, or else its message."""
    return error.args[0] if error.args and isinstance(error.args[0], Problem) else Verbatim(str(error))


def text_of(problem: Problem | None) -> str:
    """Return the text for a JSON field or a peer message, in which an empty string stands for no problem."""
    return "" if problem is None else str(problem)
