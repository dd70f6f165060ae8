"""Options shared by several commands, and decorators that generate a flag for each setting."""

import inspect
from collections.abc import Callable, Collection, Mapping
from enum import StrEnum
from typing import Annotated, Any, Concatenate, Final, get_type_hints

import typer
from msgspec import Struct, convert
from msgspec.structs import fields

from cmkms.config.settings import CHAIN_SETTINGS, HOME, NODE_SETTINGS, RELAY_HOME, RELAY_SETTINGS, Kind, Setting
from cmkms.config.syntax import parse_duration
from cmkms.config.value_sources import Flags, RelayFlags, shown
from cmkms.core.errors import ConfigError


class OutputFormat(StrEnum):
    """The output formats: human-readable text or JSON."""

    TEXT = "text"
    JSON = "json"


def flag(form: str, meaning: str, **more: Any) -> Any:
    """Return a Typer option for use in `Annotated`.

    `form` lists the option's names and metavar, as in `--last, -n N`. Other keyword arguments are passed to Typer.
    """
    words = form.replace(",", "").split()
    names = [word for word in words if word.startswith("-")]
    return typer.Option(*names, metavar=" ".join(words[len(names) :]) or None, help=meaning, **more)


def duration_flag(names: str, meaning: str, *, minimum: float = 0) -> Any:
    """Return an option that takes a duration such as `15s` or `15`, and passes it to the command in seconds."""

    def parse(value: str | float) -> float:
        try:
            seconds = parse_duration(str(value))  # Typer also passes the default, which is a number.
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
        if seconds < minimum:
            raise typer.BadParameter(f"expected at least {minimum:g}s")
        return seconds

    return flag(f"{names} DURATION", meaning, parser=parse)


def argument(form: str, meaning: str, **more: Any) -> Any:
    """Return a Typer argument for use in `Annotated`. `form` is its metavar, such as `ID...`."""
    return typer.Argument(metavar=form, help=meaning, **more)


HomeDir = Annotated[str | None, flag("--home DIR", HOME.hint)]
Output = Annotated[OutputFormat, flag("--output, -o", "Output format.")]
Chain = Annotated[str, argument("CHAIN", "Chain ID.")]
OnlyChain = Annotated[str | None, argument("[CHAIN]", "Chain ID. Optional if there is only one chain.")]
MaybeChain = Annotated[str | None, argument("[CHAIN]", "Chain ID. Default: every chain.")]
ConfirmChain = Annotated[str | None, flag("--confirm CHAIN", "Confirm without prompting, by repeating the chain ID.")]
Yes = Annotated[bool, flag("--yes", "Do not prompt for confirmation.")]
Timeout = Annotated[float, duration_flag("--timeout", "Time limit for the whole command, not counting prompts.")]
StatusAddr = Annotated[
    str | None, flag("--http-addr HOST:PORT", "Query the replica at this address instead of the local one.")
]


def parse_given[Value](name: str, text: str, parse: Callable[[str], Value]) -> Value:
    """Parse the value of the flag or argument `name`, converting a ValueError into a ConfigError."""
    try:
        return parse(text)
    except ValueError as error:
        raise ConfigError(f"{name}: {shown(text)}: {error}") from None


def _option(setting: Setting) -> Any:
    kind: Any = {Kind.LIST: list[str], Kind.SWITCH: bool}.get(setting.kind, str)
    name = setting.flag
    if setting.kind is Kind.SWITCH:
        name += f"/--no-{setting.flag.removeprefix('--')}"
    return Annotated[kind | None, typer.Option(name, metavar=setting.metavar or None, help=setting.hint)]


_OPTIONS: Final = {setting.key: _option(setting) for setting in (HOME, *NODE_SETTINGS, *CHAIN_SETTINGS) if setting.hint}


def takes_settings[**Own](
    *, without: Collection[str] = ()
) -> Callable[[Callable[Concatenate[Flags, Own], None]], Callable[..., None]]:
    """Add a flag for every setting to a command, which receives their values as its first argument."""
    return _takes({name: option for name, option in _OPTIONS.items() if name not in without}, Flags)


def takes_relay_settings[**Own]() -> Callable[[Callable[Concatenate[RelayFlags, Own], None]], Callable[..., None]]:
    return _takes({setting.key: _option(setting) for setting in (RELAY_HOME, *RELAY_SETTINGS)}, RelayFlags)


def takes[Given: Struct, **Own](
    kind: type[Given], *, without: Collection[str] = ()
) -> Callable[[Callable[Concatenate[Given, Own], None]], Callable[..., None]]:
    """Add a flag for every field of `kind` to a command, which receives a `kind` as its first argument."""
    hints = get_type_hints(kind, include_extras=True)
    return _takes({name: option for name, option in hints.items() if name not in without}, kind)


def _takes[Given: Struct, **Own](
    options: Mapping[str, Any], kind: type[Given]
) -> Callable[[Callable[Concatenate[Given, Own], None]], Callable[..., None]]:
    """Return a decorator that replaces a command's first parameter with `options` in the signature that Typer reads."""
    keyword = inspect.Parameter.KEYWORD_ONLY
    empty = inspect.Parameter.empty
    # An empty default becomes None, which `run` leaves out, so that `kind` supplies its own default.
    defaults = {field.name: empty if field.required else (field.default or None) for field in fields(kind)}

    def decorate(command: Callable[Concatenate[Given, Own], None]) -> Callable[..., None]:
        def run(*arguments: Own.args, **values: Own.kwargs) -> None:
            given = {name: values.pop(name) for name in options}
            specified = {name: value for name, value in given.items() if value is not None}
            command(convert(specified, kind), *arguments, **values)

        _, *own_parameters = inspect.signature(command, eval_str=True).parameters.values()
        parameters = [
            inspect.Parameter(name, keyword, default=defaults[name], annotation=option)
            for name, option in options.items()
        ]
        parameters += [parameter.replace(kind=keyword) for parameter in own_parameters]
        # List required options, which have no default, first in `--help`.
        parameters.sort(key=lambda parameter: parameter.default is not empty)
        run.__name__ = command.__name__
        run.__doc__ = command.__doc__
        run.__annotations__ = {}
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        return run

    return decorate
