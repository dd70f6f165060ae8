"""Run cmkms commands in-process against a dedicated home, as an operator would."""

from dataclasses import dataclass
from functools import cache
from pathlib import Path

import typer.testing
from typer.testing import CliRunner

from cmkms.cli import app
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.core.guard.disk_operations import Disk
from cmkms.replica.home.key_loading import load_key
from tests.support.guard_homes import ACTIVATED, kind_of, open_alone

CHAIN = "testnet-1"

# The runner would rebuild an application's commands for every invocation, which takes longer than most commands do.
typer.testing._get_command = cache(typer.testing._get_command)


def config_of(home, **environ):
    return load_config(Flags(home=str(home)), environ)


def replace_in(file, old, new):
    file.write_text(file.read_text().replace(old, new))


@dataclass(frozen=True)
class CommandResult:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    @property
    def refused(self):
        """Standard error, after asserting that the exit code is 2."""
        assert self.code == 2, self
        return self.err

    @property
    def failed(self):
        """Standard error, after asserting that the exit code is 1."""
        assert self.code == 1, self
        return self.err


@dataclass(frozen=True)
class Operator:
    """Runs commands and edits files in one home."""

    home: Path

    def run(self, *words, typed=None):
        result = CliRunner().invoke(app, list(words), input=typed)
        assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
        assert "Traceback" not in result.stderr
        return CommandResult(result.exit_code, result.stdout, result.stderr)

    def at_home(self, *words, typed=None):
        return self.run(*words, "--home", str(self.home), typed=typed)

    def refused(self, *words, typed=None):
        return self.at_home(*words, typed=typed).refused

    def init(self, *more):
        return self.at_home("init", "--chain-id", CHAIN, "--validator-addr", "tcp://127.0.0.1:26659", *more)

    @property
    def key_file(self):
        return self.home / "priv" / "priv_validator_key.json"

    @property
    def config_file(self):
        return self.home / "config.toml"

    def append(self, text):
        self.config_file.write_text(f"{self.config_file.read_text()}\n{text}")

    def prepend(self, line):
        self.config_file.write_text(f"{line}\n{self.config_file.read_text()}")

    def edit(self, old, new):
        replace_in(self.config_file, old, new)

    def write_secret(self, name, text):
        path = self.home / "priv" / name
        path.write_text(text)
        path.chmod(0o600)
        return path

    def config(self, **environ):
        return config_of(self.home, **environ)

    def loaded(self):
        config = self.config()
        return load_key(config, config.chains[0])

    def activate(self):
        """Activate the guard as `start --never-signed` would, then close it."""
        loaded = self.loaded()
        opened = open_alone(loaded.files, Disk(), never_signed=True)
        assert kind_of(opened) == ACTIVATED
        opened.close()
        return loaded
