"""The `Problem` and `Remedy` types, and the only code that renders them as text."""

import shlex
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import ClassVar, Final

from msgspec import Struct
from msgspec.structs import astuple

EVERY_REPLICA: Final = "every replica"
ANY_REPLICA: Final = "one replica"
"""Special values of `Remedy.replica`, which cannot collide with a replica ID because they contain a space."""
THE_NODE: Final = "the node"
"""What a message calls a validator's only node. One of several is "the node at" its address."""


class Remedy(Struct, frozen=True, omit_defaults=True):
    """A command that resolves a problem."""

    command: tuple[str, ...]
    """The command's arguments, unquoted."""
    replica: str = ""
    """Where to run it: a replica ID, `EVERY_REPLICA`, `ANY_REPLICA`, or empty for the affected replica."""
    first: str = ""
    """A manual step or check that the operator must complete beforehand."""

    def render(self, here: str = "") -> str:
        """Format the remedy for an operator on the replica `here`, quoted so that it can be pasted into a shell."""
        first = f"{self.first}, then " if self.first else ""
        where = f" on {self.replica}" if self.replica not in {"", here} else ""
        return f"{first}run `{shlex.join(self.command)}`{where}"


class Problem(Struct, frozen=True):
    """A condition to report to an operator. Each subclass is one message, whose parameters are its fields.

    Templates refer to fields or properties in braces. A tuple is rendered as a comma-separated list. The format specs
    `and` and `or` put that word before the last item, and `are` also appends "is" or "are".
    """

    code: ClassVar[str]
    """The stable name of its entry in `manual.toml`, shared by problems with the same cause and remedy."""
    message: ClassVar[str]
    """The template that says what is wrong."""
    advice: ClassVar[str] = ""
    """The template that says what to do, in which `{run}` stands for the command. It follows the message, as a separate
    sentence if it is capitalized."""
    command: ClassVar[str] = ""
    """The template for the command that resolves it, if any. Each word remains one argument."""
    run_on: ClassVar[str] = ""
    """The template for `Remedy.replica`."""
    first: ClassVar[str] = ""
    """See `Remedy.first`."""

    def __str__(self) -> str:
        return self.template().format_map(_Parameters(self))

    @classmethod
    def template(cls) -> str:
        return (". " if cls.advice[:1].isupper() else "; ").join(filter(None, (cls.message, cls.advice)))

    @property
    def diagnosis(self) -> str:
        """What is wrong, without this problem's advice or that of its causes."""
        return self.message.format_map(_Parameters(self, attrgetter("diagnosis")))

    @property
    def instruction(self) -> str:
        """This problem's advice, or else the first advice among its causes. Empty if there is none."""
        nested = (cause.instruction for cause in self.causes)
        return self.advice.format_map(_Parameters(self)) or next(filter(None, nested), "")

    @property
    def causes(self) -> tuple[Problem, ...]:
        """The problems nested in this problem's parameters."""
        values = (value if isinstance(value, tuple) else (value,) for value in astuple(self))
        return tuple(item for items in values for item in items if isinstance(item, Problem))

    @property
    def remedy(self) -> Remedy | None:
        """This problem's remedy, or else the first remedy among its causes."""
        if not self.command:
            return next(filter(None, (cause.remedy for cause in self.causes)), None)
        parameters = _Parameters(self)
        words = tuple(word.format_map(parameters) for word in self.command.split())
        return Remedy(words, self.run_on.format_map(parameters), self.first.format_map(parameters))

    @property
    def run(self) -> str:
        return f"`{shlex.join(remedy.command if (remedy := self.remedy) else ())}`"


class _Parameters:
    def __init__(self, problem: Problem, describe: Callable[[Problem], str] = str) -> None:
        self._problem = problem
        self._describe = describe

    def __getitem__(self, name: str) -> object:
        value = getattr(self._problem, name)
        if isinstance(value, Problem):
            return self._describe(value)
        return _List(value, self._describe) if isinstance(value, tuple) else value


class _List:
    def __init__(self, items: tuple[object, ...], describe: Callable[[Problem], str]) -> None:
        self._separator = "; " if any(isinstance(item, Problem) for item in items) else ", "
        self._items = [describe(item) if isinstance(item, Problem) else str(item) for item in items]

    def __format__(self, style: str) -> str:
        most = self._separator.join(self._items[:-1])
        if style == "are":
            return f"{self:and} {'are' if most else 'is'}"
        return f"{most} {style} {self._items[-1]}" if style and most else self._separator.join(self._items)


class Verbatim(Problem, frozen=True):
    """Text from outside the catalog, such as an exception's message or a reason sent by a peer."""

    code = "verbatim"
    message = "{text}"

    text: str


class Hinted(Verbatim, frozen=True):
    """Such text, with a hint on what to check that a brief display can leave out."""

    advice = "{hint}"

    hint: str


class Several(Problem, frozen=True):
    code = "verbatim"
    message = "{problems}"

    problems: tuple[Problem, ...]


def all_of(problems: Iterable[Problem | None]) -> Problem | None:
    """Combine the problems that are not None into one, or return None if there are none."""
    found = tuple(filter(None, problems))
    return Several(found) if len(found) > 1 else next(iter(found), None)


def problem_of(error: BaseException) -> Problem:
    """Return the problem that an exception was raised with, or wrap its message in `Verbatim`."""
    return error.args[0] if error.args and isinstance(error.args[0], Problem) else Verbatim(str(error))


def text_of(problem: Problem | None) -> str:
    """Return a problem's text for a JSON field or peer message, where an empty string means no problem."""
    return "" if problem is None else str(problem)
