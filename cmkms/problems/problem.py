"""A problem as a value, with its remedy as data, and the only code that turns either into text."""

from __future__ import annotations

import shlex
from typing import ClassVar, Final

from msgspec import Struct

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

    The templates name fields or properties in braces. A tuple is shown as a list.

    Attributes:
        code: The stable name of its entry in `manual.py`. Problems with the same cause and cure share one.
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
    def remedy(self) -> Remedy | None:
        """Its command, or else that of a problem which it contains."""
        if not self.command:
            values = (getattr(self, name) for name in self.__struct_fields__)
            return next((value.remedy for value in values if isinstance(value, Problem)), None)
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
        if not isinstance(value, tuple):
            return value
        return ("; " if any(isinstance(item, Problem) for item in value) else ", ").join(map(str, value))


class Verbatim(Problem, frozen=True):
    """A text from outside the catalogue: the message of an exception, or the reason that a peer has sent."""

    code = "verbatim"
    message = "{text}"

    text: str
