"""Short fuzz runs: every decoder parses its input or raises a declared error. For long runs, see `__main__.py`."""

from contextlib import suppress
from pathlib import Path

import pytest

from tests.unit.fuzz.decoders import DECODERS
from tests.unit.fuzz.fuzzer import judge, run

CORPUS = Path(__file__).parent / "corpus"
"""Regression inputs, with one directory per decoder. corpus/README.md describes the bug that each one found."""

INPUTS = 60
SECONDS = 4

every_decoder = pytest.mark.parametrize("decoder", DECODERS, ids=lambda decoder: decoder.name)


@every_decoder
def test_samples_and_regression_corpus_pass(decoder):
    def is_read(data):
        with suppress(decoder.refuses):
            decoder.read(data)
            return True
        return False

    assert any(map(is_read, decoder.samples))
    for data in [*decoder.samples, *(path.read_bytes() for path in (CORPUS / decoder.name).glob("*"))]:
        assert judge(decoder, data) == ""


@every_decoder
def test_mutated_input_is_parsed_or_rejected(decoder):
    assert run(decoder, 1, INPUTS)[1] == []


@pytest.mark.slow
@every_decoder
def test_timed_fuzz_run_finds_no_failures(decoder):
    assert run(decoder, 2, seconds=SECONDS)[1] == []
