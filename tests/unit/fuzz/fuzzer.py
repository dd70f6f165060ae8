"""A mutation fuzzer that checks that a decoder parses or rejects each input within CPU and memory limits."""

import re
import struct
import time
import tracemalloc
from random import Random

MAX_INPUT_BYTES = 24 * 1024
MAX_SECONDS = 1.0
"""CPU time limit for one input. The slowest inputs take a few milliseconds."""
MEMORY_EVERY = 64
"""Allocations are traced for one input in this many, because tracing is five times slower."""
MEMORY_FACTOR = 64
"""Memory allowed per input byte. A small field costs Python about 50 bytes; a forged length, gigabytes."""
LENGTHS = (0, 1, 31, 33, 127, 128, 255, 256, 1024, 2**15, 2**16 - 1, 2**31 - 1, 2**32 - 1)
EXTREMES = (
    *(struct.pack(layout, number) for layout in (">I", "<I") for number in LENGTHS),
    b"\xff\xff\xff\xff\x0f",
    b"\xff" * 9 + b"\x01",
    b"\x80" * 11,
)
_TOO_MUCH_MEMORY = "bytes of memory"


def damaged(samples, tokens, random):
    """Return a random sample with one to four mutations."""
    data = bytearray(random.choice(samples))
    for _ in range(random.randint(1, 4)):
        at = random.randrange(len(data) + 1)
        end = min(len(data), at + random.randint(1, 64))
        match random.randrange(8):
            case 0 | 1 if data:
                data[random.randrange(len(data))] ^= 1 << random.randrange(8)
            case 2:
                data[at:end] = random.randbytes(end - at)
            case 3:
                data[at : at + 4] = random.choice(EXTREMES)
            case 4:
                data[at:at] = random.choice(tokens or EXTREMES)
            case 5:
                data[at:end] = b""
            case 6:
                data[end:end] = data[at:end] * random.randint(1, 30)
            case _:
                other = random.choice(samples)
                data[at:] = other[random.randrange(len(other) + 1) :]
    return bytes(data[:MAX_INPUT_BYTES])


def judge(decoder, data, *, trace=False):
    """Run the decoder on one input and return a description of the failure, or an empty string."""
    if trace:
        tracemalloc.start()
    began = time.thread_time()
    try:
        decoder.read(data)
    except decoder.refuses:
        pass
    except Exception as error:  # noqa: BLE001 - any other exception is a finding
        return f"{type(error).__name__}: {error}"
    finally:
        peak = tracemalloc.get_traced_memory()[1] if trace else 0
        tracemalloc.stop()
    if not trace and (took := time.thread_time() - began) > MAX_SECONDS:
        return f"{took:.2f} s of a processor"
    return f"{peak} {_TOO_MUCH_MEMORY}" if peak > decoder.memory + MEMORY_FACTOR * len(data) else ""


def run(decoder, seed, inputs=0, seconds=0.0):
    """Fuzz until both `inputs` and `seconds` are reached.

    Returns:
        The number of inputs tried, and the distinct failures as `(reason, input)` pairs.
    """
    random = Random(f"{decoder.name} {seed}")
    failures = {}
    number = 0
    until = time.monotonic() + seconds
    while number < inputs or time.monotonic() < until:
        number += 1
        data = damaged(decoder.samples, decoder.tokens, random)
        trace = number % MEMORY_EVERY == 0
        why = judge(decoder, data, trace=trace)
        if why.endswith(_TOO_MUCH_MEMORY):
            # Now and then, the interpreter rebuilds its table of interned strings, which takes megabytes whatever the
            # input. What the input itself causes happens again.
            why = judge(decoder, data, trace=True)
        if why:
            failures.setdefault(re.sub(r"\d+|'[^']*'", "#", why), (why, data))
    return number, list(failures.values())
