"""Static checks of the Dockerfile: pinned base image, non-root user and hash-checked installs."""

import re
import shlex
import tomllib
from pathlib import Path

from tests.support.packaging.dockerfile_steps import parse

REPOSITORY = Path(__file__).resolve().parents[3]
INSTRUCTIONS = parse((REPOSITORY / "Dockerfile").read_text())


def arguments(keyword, instructions=INSTRUCTIONS):
    return [instruction.argument for instruction in instructions if instruction.keyword == keyword]


def last_stage():
    first = max(index for index, instruction in enumerate(INSTRUCTIONS) if instruction.keyword == "FROM")
    return INSTRUCTIONS[first:]


def test_base_image_is_pinned_by_digest():
    assert re.fullmatch(r"BASE_IMAGE=python:3\.15-slim-bookworm@sha256:[0-9a-f]{64}", arguments("ARG")[0])
    assert all(stage.startswith("${BASE_IMAGE}") for stage in arguments("FROM"))


def test_image_runs_as_numeric_non_root_user():
    [user] = arguments("USER", last_stage())
    assert re.fullmatch(r"[1-9]\d*:[1-9]\d*", user)


def test_pip_installs_are_hash_checked_or_offline():
    installs = [step for step in arguments("RUN") if re.search(r"pip (install|wheel|download)\b", step)]
    assert installs
    assert all("--require-hashes" in step or "--no-index" in step for step in installs)


def test_image_includes_every_extra():
    extras = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert any(f"cmkms[{','.join(sorted(extras))}]" in step for step in arguments("RUN"))


def test_copied_files_are_in_the_build_context():
    let_through = [line[1:] for line in (REPOSITORY / ".dockerignore").read_text().splitlines() if line.startswith("!")]
    for words in map(shlex.split, arguments("COPY")):
        if not words[0].startswith("--from="):
            assert all(source in let_through and (REPOSITORY / source).exists() for source in words[:-1])
