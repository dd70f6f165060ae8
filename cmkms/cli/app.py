"""The tree of commands. An error that cmkms raises on purpose is one clear line, never a traceback.

A module is loaded when one of its commands is used, so `cmkms start` and `--help` load nothing else.
"""

from __future__ import annotations

import errno
import io
import os
import platform
import re
import sys
from functools import partial
from importlib import import_module
from shlex import quote
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup, TyperOption
from typer.main import get_group

from cmkms import __version__
from cmkms.cli.compat import upgrade_arguments
from cmkms.cli.terminal import EXIT_FAILED, EXIT_OPERATOR, CommandPrefix, printable
from cmkms.config.redaction import REDACTED, is_key
from cmkms.config.settings import HOME
from cmkms.core.errors import BrokenInvariantError, CmkmsError, OperatorError, needs_operator

_COMMANDS: Final = {
    "cluster": ("commands.cluster.cluster.app", "Make, activate and change a cluster of replicas."),
    "import": ("commands.import_.import_", "Take over the key and settings of another signer."),
    "init": ("commands.init.init", "Make the home of a single replica, or of a new machine."),
    "start": ("commands.start.start", "Run a replica. It signs until it is stopped."),
    "relay": ("commands.relay.relay", "Connect a node to all replicas."),
    "status": ("commands.status.status", "Show if the cluster can sign, and what to do if not."),
    "doctor": ("commands.config.doctor", "Check this machine and replica, and show what to do."),
    "explain": ("commands.status.explain", "Explain a message or an alert, and show what to run."),
    "history": ("commands.status.history", "Show what happened to the cluster."),
    "maintenance": ("commands.maintenance.app", "Silence warnings during planned work."),
    "chain": ("commands.chain.app", "Add or remove a chain on this machine."),
    "key": ("commands.key.app", "Make, show, check or move the consensus key."),
    "shares": ("commands.shares.app", "Show, renew or change key shares."),
    "config": ("commands.config.app", "Check or show the configuration."),
    "version": ("app.version", "Print the version."),
    "identity": ("commands.identity.app", "Show the fingerprint of a replica, or forget that of another one."),
    "state": ("commands.guard.state", "Show, import or export the last signed height."),
    "guard": ("commands.guard.guard", "Show, verify or replace the guard."),
    "kms-server": ("commands.secrets.server.kms_server", "Run or check a key server for the secrets of applications."),
    "kms-client": (
        "commands.secrets.client.kms_client",
        "Run an application with its secrets, encrypt to it, and decrypt.",
    ),
}
"""Each command: where its function is, below `cmkms.cli`, and its line in `--help`."""

_HIDDEN: Final = frozenset(
    {
        *("identity", "state", "guard", "kms-server", "kms-client"),
        *("cluster birth", "cluster change", "cluster history", "cluster lower"),
        "cluster replace",  # the former name of `cluster renew-guard`
        *("chain allow-height", "chain list"),
        *("shares combine", "shares delete-old", "shares recovery-key", "shares rename", "shares seal"),
        *("kms-server accept-developer", "kms-server recover", "kms-client get-pubkey", "kms-client hand-over"),
    }
)
"""`--help` leaves these out, because a message or the manual names them when an operator needs them."""

_DAEMONS: Final = frozenset({"start", "relay", "kms-server"})
"""They log the error that ends them."""

_TRANSIENT_ERRORS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EFBIG})
"""Errors of a disk that may pass."""

_READ_ONLY: Final = frozenset({"status", "history", "explain"})
_DASH: Final = re.compile("^[\u2010-\u2015\u2212]{1,2}(?=[a-z][a-z-]+(?:=|$))")
"""Dashes that web pages and editors write for the two hyphens before a flag."""

_SWITCH: Final = re.compile(r"^(--)(allow-unsafe(?:-disk)?)=(?:(true|t|1)|false|f|0)$", re.IGNORECASE)
"""The Go CometKMS takes `=true` after these flags."""

_FOREIGN_COMMANDS: Final = {
    ("softsign", "keygen"): ("tmkms", "cmkms key generate"),
    ("softsign",): ("tmkms", "cmkms import priv_validator_key.json --chain-id CHAIN --out DIR"),
    ("yubihsm",): ("tmkms", "cmkms key move --to pkcs11:LABEL"),
    ("init", "-n"): ("tmkms", "cmkms init --chain-id CHAIN --validator-addr tcp://NODE:26659"),
    ("start", "-c"): ("tmkms", "cmkms import tmkms.toml --out DIR, and then cmkms start --home DIR/node-0"),
    ("stop",): ("systemd", "sudo systemctl stop cmkms"),
    ("restart",): ("systemd", "sudo systemctl restart cmkms"),
    ("logs",): ("systemd", "journalctl -u cmkms"),
    ("member", "add"): ("etcdctl", "cmkms cluster add LINE"),
    ("member", "remove"): ("etcdctl", "cmkms cluster remove ID"),
    ("member",): ("etcdctl", "cmkms status"),
    ("members",): ("other clusters", "cmkms status"),
    ("leader",): ("other clusters", "cmkms status"),
    ("list",): ("patronictl", "cmkms status, or cmkms chain list"),
    ("failover",): ("patronictl", "cmkms cluster handover"),
    ("switchover",): ("patronictl", "cmkms cluster handover"),
    ("endpoint",): ("etcdctl", "cmkms status --check"),
    ("health",): ("other clusters", "cmkms status --check"),
}
"""Commands of other programs that people type by habit (the first word, and another one), the program, and our command.
docs/MIGRATING.md has the table for tmkms."""


_ALIASES: Final = {"--version": "version", "-V": "version", "help": "--help"}
"""Other words for a command."""

_OPTIONAL: Final = frozenset({"kms-server", "kms-client"})
"""These need the packages of `cmkms[secrets]`, which no signer needs."""


class _Commands(TyperGroup):
    """The root command. Its commands are placeholders: `_load` imports the real ones."""

    def main(self, *args: Any, **more: Any) -> Any:
        """Run a command line to its end. An error of this machine, such as a full disk, is reported in one line."""
        try:
            return super().main(*args, **more)
        except OSError as error:
            if (translated := _translate_os_error(error)) is None:
                raise
            _report(str(translated))
            sys.exit(EXIT_FAILED if error.errno in _TRANSIENT_ERRORS else EXIT_OPERATOR)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        plain = [_SWITCH.sub(_plain_switch, _DASH.sub("--", word)) for word in args]
        return super().parse_args(ctx, _resolve_alias(plain))

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the command, and load it. Raises OperatorError for a command of another program."""
        _refuse_foreign(args)
        if args[0] not in _COMMANDS and (commands := _commands_named(args[0])):
            raise OperatorError(f"{args[0]}: no such command; type {' or '.join(commands)}")
        name, _, rest = super().resolve_command(ctx, args)
        if name is None:
            return name, None, rest
        command = _load(name)
        return name, command, _normalise(command, rest)

    def invoke(self, ctx: Any) -> Any:
        """Run the command. A broken invariant is a bug, and keeps its traceback."""
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            if ctx.invoked_subcommand not in _READ_ONLY:
                raise  # The command may have ended before it did anything.
            # The reader has closed the pipe, as in `cmkms status | grep -q`. That is no failure.
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
            raise typer.Exit(0) from None
        except BrokenInvariantError:
            raise
        except CmkmsError as error:
            _report(str(error))
            raise typer.Exit(_exit_code(error)) from None


def _exit_code(error: CmkmsError) -> int:
    return EXIT_OPERATOR if needs_operator(error) else EXIT_FAILED


def _translate_os_error(error: OSError) -> CmkmsError | None:
    """Translate a fault of this machine for the operator; None for a bug, and for a reader that closed the pipe."""
    if isinstance(error, PermissionError):
        from cmkms.core.files import why_denied  # noqa: PLC0415 - seldom needed

        return CmkmsError(f"{error.filename}: cannot be read{why_denied(error)}")
    if error.filename is not None:
        return CmkmsError(f"{error.filename}: {error.strerror}")
    if error.errno in _TRANSIENT_ERRORS:
        # The rest of the output would fail again at the exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return CmkmsError(f"the output cannot be written: {error.strerror}")
    try:
        os.getcwd()  # noqa: PTH109 - raises if the folder was removed
    except FileNotFoundError:
        return CmkmsError("the current folder was removed. Run `cd`, and this command again with full paths")
    return None


def _plain_switch(found: re.Match[str]) -> str:
    return found[1] + ("" if found[3] else "no-") + found[2]


def _report(message: str) -> None:
    for word in filter(is_key, sys.argv[1:]):
        message = message.replace(word, REDACTED)
    first, *rest = printable(message).splitlines() or ["failed without a reason"]
    typer.secho(f"cmkms: {first}", fg="red", bold=True, err=True)
    for line in rest:
        typer.echo(line, err=True)


def _commands_named(word: str) -> list[str]:
    """Return the commands of that name within groups, only those in `--help` if there are any."""
    groups = {name: getattr(_load(name), "commands", {}) for name in _COMMANDS if name not in _OPTIONAL}
    found = [f"{name} {word}" for name, subcommands in groups.items() if word in subcommands]
    listed = [name for name in found if _HIDDEN.isdisjoint({name, name.split()[0]})]
    return [f"cmkms {name}" for name in listed or found]


def _resolve_alias(words: list[str]) -> list[str]:
    """Replace an alias of the command, and turn `help status` into `status --help`."""
    first = [_ALIASES.get(word, word) for word in words[:1]]
    return words[1:] + first if first == ["--help"] else first + words[1:]


def _refuse_foreign(words: list[str]) -> None:
    for typed, (program, ours) in _FOREIGN_COMMANDS.items():
        if words[0] == typed[0] and set(typed) <= set(words):
            raise OperatorError(f"{' '.join(typed)}: is a command of {program}; type here: {ours}")


def _normalise(command: Any, words: list[str]) -> list[str]:
    """Translate `help`, and the form of earlier releases, for this command."""
    subcommands = getattr(command, "commands", None)
    if subcommands is None:
        return upgrade_arguments(command.name, words)
    if not (words := _resolve_alias(words)):
        return words
    if words[0] in subcommands:
        return words[:1] + _normalise(subcommands[words[0]], words[1:])
    _refuse_foreign(words)
    if words[0] in _COMMANDS:
        raise OperatorError(f"{command.name} {words[0]}: no such command; type cmkms {words[0]}")
    return words


def _load(name: str) -> Any:
    location, about = _COMMANDS[name]
    module, _, attribute = location.rpartition(".")
    try:
        found = getattr(import_module(f"cmkms.cli.{module}"), attribute)
    except ModuleNotFoundError as error:
        if name not in _OPTIONAL:
            raise
        return _missing_packages_command(name, f"{error.name} is not installed: pip install 'cmkms[secrets]'")
    parent = typer.Typer(rich_markup_mode=None, pretty_exceptions_enable=False)
    if isinstance(found, typer.Typer):
        parent.add_typer(found, name=name, help=about, no_args_is_help=True)
    else:
        parent.command(name)(found)
    command = get_group(parent).commands[name]
    _complete_command(command, name)
    return command


def _missing_packages_command(name: str, why: str) -> Any:
    """Make a command that only names its missing packages."""
    parent = typer.Typer(rich_markup_mode=None, pretty_exceptions_enable=False)

    def refuse() -> None:
        raise OperatorError(why)

    anything = {"ignore_unknown_options": True, "allow_extra_args": True}
    parent.command(name, help=f"{_COMMANDS[name][1]}\n\n{why}", context_settings=anything)(refuse)
    return get_group(parent).commands[name]


def _complete_command(command: Any, name: str) -> None:
    """Add `--json` and the check of `--home` to a command, or to all commands of a group, and hide rare commands."""
    command.hidden = name in _HIDDEN
    for subname, item in getattr(command, "commands", {}).items():
        _complete_command(item, f"{name} {subname}")
    if any(item.name == "output" and item.default == "text" for item in command.params):
        command.params.append(
            TyperOption(
                param_decls=["--json"],
                is_flag=True,
                is_eager=True,
                expose_value=False,
                callback=_as_json,
                help="The same as --output json.",
            )
        )
    if any(item.name == "home" for item in command.params):
        command.callback = partial(_run_checked, command.callback, name)


def _as_json(ctx: Any, _option: Any, wanted: bool) -> None:
    if wanted:
        ctx.default_map = {"output": "json"}


def _run_checked(run: Any, name: str, **values: Any) -> Any:
    from cmkms.cli.home_check import check_home_kind, last_log_line  # noqa: PLC0415 - `--help` waits for nothing
    from cmkms.config.value_sources import forget_settings  # noqa: PLC0415 - as above

    try:
        check_home_kind(name, values)
        return run(**values)
    except CmkmsError as error:
        is_logged = name in _DAEMONS and not isinstance(error, BrokenInvariantError)
        if not is_logged or not (line := last_log_line(name, values, error)):
            raise
        typer.echo(line, err=True)
        raise typer.Exit(_exit_code(error)) from None
    finally:
        forget_settings()


app = typer.Typer(
    name="cmkms",
    cls=_Commands,
    help="A highly available remote signer for CometBFT validators, with double-sign protection.",
    epilog="Something is wrong? Run `cmkms status`, and `cmkms explain` with the message that you see.",
    no_args_is_help=True,
    # Plain help: loading what draws boxes takes longer than all the rest.
    rich_markup_mode=None,
    # Their locals would show keys.
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


@app.callback()
def root(home: Annotated[str | None, typer.Option("--home", metavar="DIR", help=HOME.hint)] = None) -> None:
    """Take the options before the command."""
    if home == "":
        raise typer.BadParameter("expected the directory of this replica", param_hint="--home")
    CommandPrefix.before, CommandPrefix.after = "", "" if home is None else f" --home {quote(home)}"
    if home is not None:
        os.environ["CMKMS_HOME"] = home


def version() -> None:
    """Print the version."""
    typer.echo(f"cmkms {__version__} (Python {platform.python_version()})")


for _name, (_, _about) in _COMMANDS.items():
    app.command(_name, help=_about, hidden=_name in _HIDDEN)(version)


def main() -> None:
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # A terminal without UTF-8, or a name that is not UTF-8, must end no command.
            stream.reconfigure(errors="backslashreplace")
    app(prog_name="cmkms")
