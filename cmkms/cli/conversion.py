"""Pass the most common kinds of argument to a command without importing pydantic.

Typer builds a pydantic validator for every parameter, even for one that was not given and for `--help`, and has no
setting against that. Importing pydantic takes longer than a short command's own work. Values that need no parsing,
or have a parser of their own, therefore bypass the validator. Typer still handles all others, and their errors.
"""

from enum import StrEnum
from functools import partial
from typing import Any, Final

_PLAIN_TYPES: Final = frozenset({bool, int, float, str})


class _Conversion:
    """Takes the place of the object with which Typer converts a parameter's value."""

    def coerce(self, value: Any, param: Any, ctx: Any) -> Any:
        kind = param.type_descriptor.annotation
        if value is None:
            return None
        if (parser := param.type_descriptor.parameter_info.parser) is not None:
            return parser(value)
        # Anything on the command line is a string, so a number here is the parameter's default.
        if type(value) is kind and kind in _PLAIN_TYPES:
            return value
        if type(value) is int and kind is float:
            return float(value)
        if kind == list[str]:
            return list(value)
        if isinstance(kind, type) and issubclass(kind, StrEnum) and value in kind:
            return kind(value)
        return type(param).get_runtime_param(param).coerce(value, param=param, ctx=ctx)


def convert_without_pydantic(command: Any) -> None:
    """Use the conversion for a command's parameters, including those that Typer adds when the command runs."""
    command.get_params = partial(_converting_parameters, command)


def _converting_parameters(command: Any, ctx: Any) -> list[Any]:
    parameters: list[Any] = type(command).get_params(command, ctx)
    for parameter in parameters:
        parameter.get_runtime_param = _Conversion
    return parameters
