"""The Dockerfile: what can be read off it, and (slow) its steps, run without a container engine."""

import re
import shlex
from pathlib import Path

from tests.support.packaging.dockerfile_steps import parse

REPOSITORY = Path(__file__).resolve().parents[2]
INSTRUCTIONS = parse((REPOSITORY / "Dockerfile").read_text())


def arguments(keyword, instructions=INSTRUCTIONS):
    return [instruction.argument for instruction in instructions if instruction.keyword == keyword]


def last_stage():
    first = max(index for index, instruction in enumerate(INSTRUCTIONS) if instruction.keyword == "FROM")
    return INSTRUCTIONS[first:]


def test_the_base_image_is_pinned_by_its_digest():
    assert re.fullmatch(r"BASE_IMAGE=python:3\.13-slim-bookworm@sha256:[0-9a-f]{64}", arguments("ARG")[0])
    assert all(stage.startswith("${BASE_IMAGE}") for stage in arguments("FROM"))


def test_the_image_runs_as_a_number_that_is_not_root():
    [user] = arguments("USER", last_stage())
    assert re.fullmatch(r"[1-9]\d*:[1-9]\d*", user)


def test_nothing_is_installed_into_the_image_but_by_hash_or_from_the_own_wheel():
    installs = [step for step in arguments("RUN") if re.search(r"pip (install|wheel|download)\b", step)]
    assert installs
    assert all("--require-hashes" in step or "--no-index" in step for step in installs)


def test_what_the_dockerfile_copies_reaches_the_engine():
    let_through = [line[1:] for line in (REPOSITORY / ".dockerignore").read_text().splitlines() if line.startswith("!")]
    for words in map(shlex.split, arguments("COPY")):
        if not words[0].startswith("--from="):
            assert all(source in let_through and (REPOSITORY / source).exists() for source in words[:-1])
