"""Returning unused memory. Each case runs in its own process, because it changes the collector's settings."""

import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import cmkms

_PRELUDE = """
import gc, os, weakref
from cmkms.common.memory import keep_memory_flat
from tests.support.process_usage import anonymous_megabytes

timers = []
keep_memory_flat(lambda _delay, callback: timers.append(callback))

def release():
    timers.pop()()

class Cycle:
    def __init__(self, size):
        self.buffer = b"x" * size
        self.itself = self

def old_garbage(size):
    cycle = Cycle(size)
    gc.collect()
    return weakref.ref(cycle)
"""


def run(script):
    result = subprocess.run(
        [sys.executable, "-c", _PRELUDE + dedent(script)],
        cwd=Path(cmkms.__file__).parents[1],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr


def test_free_pages_below_the_top_of_the_heap_are_returned_every_time():
    run("""
        kept = []
        for _ in range(2):
            before = anonymous_megabytes(os.getpid())
            buffers = [b"x" * 100_000 for _ in range(200)]
            kept.append(buffers[-1])
            del buffers
            release()
            assert anonymous_megabytes(os.getpid()) < before + 2
    """)


def test_old_cycle_is_collected_only_if_the_process_has_grown():
    run("""
        small = old_garbage(10)
        release()
        assert small() is not None
        large = old_garbage(5_000_000)
        release()
        assert large() is None
    """)


def test_growth_is_measured_from_the_smallest_size_since_the_last_collection():
    run("""
        in_use = b"x" * 20_000_000
        release()
        del in_use
        release()
        garbage = old_garbage(5_000_000)
        release()
        assert garbage() is None
    """)


def test_full_collection_is_skipped_if_it_would_delay_votes():
    run("""
        state_of_many_chains = [[number] for number in range(100_000)]
        garbage = old_garbage(5_000_000)
        release()
        assert garbage() is not None
    """)


def test_every_daemon_keeps_its_memory_flat():
    sources = [path.read_text() for path in Path(cmkms.__file__).parent.rglob("*.py")]
    daemons = [source for source in sources if "uvloop.new_event_loop" in source]
    assert daemons
    assert all("keep_memory_flat(loop.call_later)" in source for source in daemons)
