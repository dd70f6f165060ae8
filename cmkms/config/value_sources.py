"""Resolve each setting by precedence: flags, then CMKMS_*, COMETKMS_*, config.toml, and finally the default.

Errors do not stop the resolution. They are collected with their sources and reported together.
"""

import copy
import difflib
import json
import os
import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, cast

from msgspec import Struct
from msgspec.structs import replace

from cmkms.config.bounded_toml import parse_toml
from cmkms.config.files import read_text_file
from cmkms.config.home import Home
from cmkms.config.redaction import REDACTED, redact, redact_url
from cmkms.config.secret_sources import names_source
from cmkms.config.settings import (
    CHAIN_SETTINGS,
    ENV_PREFIXES,
    HOME,
    IGNORED_SETTING,
    NEVER_SIGNED,
    NODE_SETTINGS,
    RELAY_SERVICE_HOME,
    RPC,
    STORE_TABLES,
    Kind,
    Setting,
)
from cmkms.config.shortening import excerpt
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.core.votes.names import KeyId

MAX_CONFIG_FILE_BYTES: Final = 256 * 1024
"""Size limit for config.toml, which is enough for a thousand chains."""


_MAX_PROBLEMS: Final = 50
"""How many configuration errors to list."""

_TYPO_SIMILARITY: Final = 0.8
"""Similarity above which an unknown CMKMS_* variable is reported as a typo.

Other unknown variables are ignored, because Kubernetes sets CMKMS_PORT and others for a Service named cmkms.
"""


SERVICE_HOME: Final = "/var/lib/cmkms"
"""The home directory of the installed service."""


class Flags(Struct, frozen=True):
    """A replica's unparsed command-line flags. Omitted flags are None or an empty tuple."""

    home: str | None = None
    id: str | None = None
    raft_addr: str | None = None
    http_addr: str | None = None
    default_ttl: str | None = None
    peer: tuple[str, ...] = ()
    validator_addr: tuple[str, ...] = ()
    rpc: tuple[str, ...] = ()
    chain_id: str | None = None
    log_level: str | None = None
    log_format: str | None = None
    allow_unsafe_disk: bool | None = None
    sign_without_proof: bool | None = None


class RelayFlags(Struct, frozen=True):
    """The flags of `cmkms relay`."""

    home: str | None = None
    node: str | None = None
    listen: str | None = None
    pub_key: str | None = None
    replica: tuple[str, ...] = ()
    identity: str | None = None
    node_rpc: str | None = None
    http_addr: str | None = None
    log_level: str | None = None
    log_format: str | None = None


class Given(Struct, frozen=True):
    """An unparsed value: its items, its source, and the label that prefixes errors about it.

    A value of the wrong type, such as a number where a name is expected, has a `fault` instead of items.
    """

    texts: tuple[str, ...]
    source: str
    label: str
    fault: str = ""

    @property
    def is_empty(self) -> bool:
        """Whether it is a valid list without items."""
        return not self.texts and not self.fault


class EffectiveValue(Struct, frozen=True):
    """A setting's effective value as TOML, with its source: a flag, a variable, a file name, `default` or `peer`."""

    key: str
    value: str
    source: str


def raise_problems(problems: list[str]) -> None:
    """Raise a single `ConfigError` that lists the problems, unless there are none."""
    if len(problems) == 1:
        raise ConfigError(problems[0])
    if problems:
        lines = problems[:_MAX_PROBLEMS]
        if len(problems) > _MAX_PROBLEMS:
            lines.append(f"and {len(problems) - _MAX_PROBLEMS} more")
        raise ConfigError("\n  - ".join([f"the configuration has {len(problems)} problems", *lines]))


class Reader:
    """Reads settings from flags, environment variables and one table of the file.

    With `partial`, missing values are not errors. An invalid value is returned as None, so the caller must call
    `raise_problems` before using any result.
    """

    def __init__(
        self,
        file: Path,
        table: Mapping[str, object],
        flags: Flags | RelayFlags | None = None,
        environ: Mapping[str, str] | None = None,
        *,
        partial: bool = False,
    ) -> None:
        self.file = file
        self.table = table
        self.partial = partial
        self.problems: list[str] = []
        self.values: list[EffectiveValue] = []
        self._flags = flags or Flags()
        self._environ = environ or {}
        self.name = ""
        self.faulty: dict[KeyId, str] | None = None
        """The error for each invalid chain, or None if an error in one chain should fail the whole configuration."""

    def within(self, name: str, table: object) -> Reader:
        """Return a reader for a nested table that shares this reader's lists of problems and values."""
        inner = copy.copy(self)
        inner.name = name
        inner.table = cast("dict[str, object]", table)
        if not isinstance(table, dict):
            inner.table = {}
            self.refuse_key(name, "expected a table")
        return inner

    @property
    def where(self) -> str:
        return f"{self.file}, {self.name}" if self.name else str(self.file)

    def given(self, setting: Setting) -> Given | None:
        """Return the unparsed value with the highest precedence, or None if the setting was not given."""
        setting = self._as_it_applies(setting)
        given = _from_flags(setting, self._flags) or _from_environ(setting, self._environ)
        return given or _from_table(setting, self.table, self.where, self.file.name)

    def _as_it_applies(self, setting: Setting) -> Setting:
        """Drop a setting's flag and CMKMS_* variables in a nested table, because they apply only to the top level."""
        return replace(setting, hint="") if self.name else setting

    def one[Value](self, setting: Setting, parse: Callable[[str], Value]) -> Value:
        return self.many(setting, parse)[0]

    def optional[Value](self, setting: Setting, parse: Callable[[str], Value]) -> Value | None:
        """Like `one`, but return None without reporting a problem if the setting was not given."""
        return None if self.given(setting) is None else self.one(setting, parse)

    def many[Value](self, setting: Setting, parse: Callable[[str], Value]) -> tuple[Value, ...]:
        """Parse a setting's items. If it is missing or invalid, record the problem and return `(None,)`."""
        no_value = (cast("Value", None),)
        given = self.given(setting)
        # Templates often render a missing value as an empty list, so that gets the default too.
        if given is None or given.is_empty:
            if setting.default is None:
                self._report_missing(setting)
                return no_value
            given = Given((setting.default,), source="default", label=setting.key)
        if given.fault:
            self.problems.append(f"{given.label}: {given.fault}")
            return no_value

        texts = tuple(text.strip() for text in given.texts)
        self.record(setting, texts, given.source)
        values: list[Value] = []
        for text in texts:
            try:
                values.append(parse(text))
            except ValueError as error:
                self.problems.append(f"{given.label}: {shown(text)}: {error}")
        are_all_valid = len(values) == len(texts)
        return tuple(values) if are_all_valid else no_value

    def _report_missing(self, setting: Setting) -> None:
        if self.partial:
            return
        # An example that is pasted would name someone else's chain or host, so the advice itself has a placeholder.
        placeholder = setting.metavar or "VALUE"
        line = f"{setting.key} = {show_toml(setting, (placeholder,))}"
        flag = self._as_it_applies(setting).flag
        flag_advice = f", or pass {flag} {placeholder}" if flag else ""
        example = "" if setting.example == placeholder else f" (such as {setting.example})"
        self.problems.append(f"{setting.key} is missing; add {line} to {self.where}{flag_advice}{example}")

    def record(self, setting: Setting, texts: tuple[str, ...], source: str) -> None:
        """Add a setting to the effective values, with any secrets redacted."""
        if setting.secret:
            texts = tuple(text if names_source(text) else REDACTED for text in texts)
        elif setting is RPC:
            texts = tuple(map(redact_url, texts))
        elif self.name in STORE_TABLES:
            texts = tuple(map(redact, texts))
        self.values.append(EffectiveValue(f"{self.name} {setting.key}".strip(), show_toml(setting, texts), source))

    def check_keys(self, allowed: Sequence[str], ignored: Container[str] = ()) -> None:
        """Report every key that is neither `allowed` nor `ignored`."""
        for key in self.table:
            if key not in allowed and key not in ignored:
                self.refuse_key(key, f"unknown key; valid keys are {', '.join(allowed)}")

    def refuse_key(self, key: str, reason: str) -> None:
        self.problems.append(f"{self.where}: {excerpt(redact(key))}: {reason}")


# --------------------------------------------------------------------------------------------------------- sources


def _from_flags(setting: Setting, flags: Flags | RelayFlags) -> Given | None:
    if not setting.flag:
        return None
    match getattr(flags, setting.key):
        case None | ():
            return None
        case bool() as switch:
            flag = setting.flag if switch else setting.flag.replace("--", "--no-", 1)
            return Given((str(switch).lower(),), source=flag, label=flag)
        case str() as text:
            return Given((text,), source=setting.flag, label=setting.flag)
        case texts:
            return Given(split_list(texts), source=setting.flag, label=setting.flag)


def _from_environ(setting: Setting, environ: Mapping[str, str]) -> Given | None:
    for variable in setting.variables:
        # Compose files and systemd units use an empty variable to mean "unset".
        if text := _unquoted(environ.get(variable, "")):
            source = _ADOPTED.get(variable, variable)  # The variable may have been copied from the running replica.
            texts = split_list([text]) if setting.kind is Kind.LIST else (text,)
            return Given(texts, source=source, label=source)
    return None


def given_outside_file(flags: Flags, environ: Mapping[str, str]) -> dict[str, tuple[str, str]]:
    """Return the non-secret values that came from flags and variables, each with its source, by variable name."""
    store_settings = (setting for table in STORE_TABLES.values() for setting in table if not setting.secret)
    values: dict[str, tuple[str, str]] = {}
    for setting in (*NODE_SETTINGS, *CHAIN_SETTINGS, *store_settings):
        given = _from_flags(setting, flags) or _from_environ(setting, environ)
        if given is not None:
            values[setting.variables[0]] = (",".join(given.texts), given.source)
    return values


_ADOPTED: Final[dict[str, str]] = {}
"""The variables set by `adopt_settings`, each with its source in the running replica."""


def adopt_settings(settings: Mapping[str, Sequence[str]]) -> None:
    """Copy the running replica's flags and variables into this process's environment, unless already set."""
    for variable, (text, source) in settings.items():
        if variable not in os.environ:
            os.environ[variable] = text
            _ADOPTED[variable] = f"{source} of the running replica"


def forget_settings() -> None:
    """Undo `adopt_settings` after the command."""
    for variable in _ADOPTED:
        os.environ.pop(variable, None)
    _ADOPTED.clear()


def _unquoted(text: str) -> str:
    """Strip surrounding quotes and a Windows line ending, both of which `docker run --env-file` preserves."""
    text = text.strip()
    if len(text) <= 1:
        return text
    is_quoted = text[0] in "\"'" and text[-1] == text[0]
    return text[1:-1] if is_quoted else text


def split_list(texts: Iterable[str]) -> tuple[str, ...]:
    """Split values at commas and newlines, and drop empty items. A single socket path may contain commas."""
    items: list[str] = []
    for text in texts:
        is_single_socket = text.startswith("unix:") and "://" not in text.removeprefix("unix://")
        parts = [text.strip().removesuffix(",")] if is_single_socket else re.split(r"[,\n]", text)
        items += map(str.strip, parts)
    return tuple(item for item in items if item)


def _from_table(setting: Setting, table: Mapping[str, object], where: str, source: str) -> Given | None:
    if setting.key not in table:
        return None
    label = f"{where}: {setting.key}"
    match setting.kind, table[setting.key]:
        case Kind.LIST, str() as text:
            return Given(split_list([text]), source, label)
        case _, str() as text:
            return Given((text,), source, label)
        case Kind.LIST, list() as items if all(isinstance(item, str) for item in cast("list[object]", items)):
            return Given(split_list(cast("list[str]", items)), source, label)
        case Kind.DURATION, int() | float() as seconds if not isinstance(seconds, bool):
            return Given((str(seconds),), source, label)
        case Kind.SWITCH, bool() as switch:
            return Given((str(switch).lower(),), source, label)
        case _:
            return Given((), source, label, fault=f"expected {setting.kind.value}")


def find_home(flags: Flags | RelayFlags, environ: Mapping[str, str], setting: Setting = HOME) -> tuple[Home, str]:
    """Return the home directory and where that setting came from.

    The default is the user's home if it exists, and otherwise the service's.
    """
    default = setting.default or ""
    service_home = SERVICE_HOME if setting is HOME else RELAY_SERVICE_HOME
    has_user_home = os.path.isdir(os.path.expanduser(default))  # noqa: PTH111, PTH112 - these never raise
    if not has_user_home and os.path.isdir(service_home):  # noqa: PTH112 - this never raises
        default = service_home
    given = _from_flags(setting, flags) or _from_environ(setting, environ)
    if given is None:
        given = Given((default,), source="default", label="home")
    (text,) = given.texts
    name = f"{given.label}: {shown(text)}"
    if not text or not text.isprintable():
        raise ConfigError(f"{name}: expected the replica's home directory")
    try:
        return Home(Path(text).expanduser().absolute()), given.source
    except RuntimeError:
        raise ConfigError(f"{name}: cannot expand ~; use the full path") from None


def read_config_text(file: Path) -> str:
    return read_text_file(file, MAX_CONFIG_FILE_BYTES)


def read_config_file(home: Home, content: str | None = None) -> Mapping[str, object]:
    """Parse a home's config.toml, or `content` in its place. A missing file is empty. Raises ConfigError if invalid."""
    path = home.config_file
    if content is not None and len(content.encode()) > MAX_CONFIG_FILE_BYTES:
        # A command checks its edit here before saving it, and nothing could read the saved file.
        raise ConfigError(
            f"{path} would be larger than {MAX_CONFIG_FILE_BYTES // 1024} KiB; remove comments or chains from it first"
        )
    try:
        return parse_toml(read_config_text(path) if content is None else content)
    except FileNotFoundError:
        return {}
    except OperatorError as error:
        raise ConfigError(str(error)) from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{path}: line {line} is not valid UTF-8; save the file as UTF-8") from None
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None


def check_variables(environ: Mapping[str, str], problems: list[str]) -> None:
    """Report misspelled environment variables, and variables for settings that must be flags."""
    names = [*Flags.__struct_fields__]
    for variable in environ:
        prefix = next((prefix for prefix in ENV_PREFIXES if variable.startswith(prefix)), None)
        if prefix is None:
            continue
        key = variable.removeprefix(prefix).lower()
        if key == NEVER_SIGNED:
            problems.append(f"{variable}: can only be set on the command line: --never-signed CHAIN")
        elif key not in {*names, IGNORED_SETTING}:
            similar = difflib.get_close_matches(key, names, n=1, cutoff=_TYPO_SIMILARITY)
            if similar:
                problems.append(f"{variable}: unknown variable; did you mean {prefix}{similar[0].upper()}?")


# --------------------------------------------------------------------------------------------------------------- output


def toml_string(text: str) -> str:
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def shown(text: str) -> str:
    """Format a value for an error message, truncated and with secrets redacted."""
    return toml_string(excerpt(redact(text)))


def show_toml(setting: Setting, texts: tuple[str, ...]) -> str:
    match setting.kind:
        case Kind.TEXT | Kind.DURATION:
            return toml_string(texts[0])
        case Kind.LIST:
            return f"[{', '.join(toml_string(text) for text in texts)}]"
        case Kind.SWITCH:
            return texts[0]
