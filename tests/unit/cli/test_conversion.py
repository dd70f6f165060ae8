"""Arguments bypass pydantic where possible, and commands receive the same values as they would through it."""

import subprocess
import sys
from enum import StrEnum

import pytest
import typer
from typer.main import get_command

from cmkms.cli import app
from tests.support.timeouts import within
from tests.unit.cli.processes import environment

ROOT = get_command(app)


def commands(group):
    ctx = typer.Context(group)
    for name in group.commands:
        _, command, _ = group.resolve_command(ctx, [name])
        yield command
        if hasattr(command, "commands"):
            yield from commands(command)


def sample_values(parameter):
    kind = parameter.type_descriptor.annotation
    yield None
    yield parameter.default
    if kind == list[str]:
        yield from ((), ("", " a "))
    elif isinstance(kind, type) and issubclass(kind, StrEnum):
        yield from (*map(str, kind), "unknown")
    elif not parameter.type_descriptor.is_variadic:
        yield from ("", " Text ", "-1", "5")


def outcome(conversion, value, parameter, ctx):
    try:
        converted = conversion.coerce(value, param=parameter, ctx=ctx)
    except typer.BadParameter as error:
        return error.message
    return type(converted), converted


def test_every_parameter_is_converted_as_typer_would():
    for command in commands(ROOT):
        ctx = typer.Context(command)
        for parameter in command.get_params(ctx):
            ours = parameter.get_runtime_param()
            typers = type(parameter).get_runtime_param(parameter)
            for value in sample_values(parameter):
                assert outcome(ours, value, parameter, ctx) == outcome(typers, value, parameter, ctx), parameter.name


def imported_by(line, tmp_path):
    command = [sys.executable, "-X", "importtime", "-m", "cmkms", *line.split(), "--home", tmp_path / "missing"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=within(15), check=False, env=environment())
    assert "there is no home directory" in ran.stderr
    return {row.rpartition("|")[2].strip() for row in ran.stderr.splitlines()}


def test_default_timeout_needs_no_pydantic(tmp_path):
    assert "pydantic" not in imported_by("cluster wait --all", tmp_path)


@pytest.mark.parametrize("line", ["status", "status --json", "status --check", "history"])
def test_monitoring_command_imports_no_large_library(tmp_path, line):
    assert imported_by(line, tmp_path) & {"asyncio", "pydantic", "google.protobuf", "cryptography"} == set()
