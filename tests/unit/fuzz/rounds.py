"""The task of the campaign's worker processes, which cannot import it from the package's `__main__`."""

from tests.unit.fuzz.decoders import DECODERS
from tests.unit.fuzz.fuzzer import run

ROUND_SECONDS = 2


def one_round(name, seed):
    [decoder] = [decoder for decoder in DECODERS if decoder.name == name]
    return name, *run(decoder, seed, seconds=ROUND_SECONDS)
