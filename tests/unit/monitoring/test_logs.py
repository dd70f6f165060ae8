"""Structured logging: output formats, escaping, secret redaction, and writes that never block or raise."""

import asyncio
import base64
import json
import logging
import os
import re
import time

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cmkms.monitoring.logs import ChainsLog, Log, configure_logging
from tests.support.timeouts import within

HIDDEN = "value-of-a-" + "local-variable"


class Unprintable:
    def __str__(self):
        raise RuntimeError("not for eyes")


def fail(hidden):
    """Raise an exception with `hidden` in a local variable."""
    raise ValueError("boom")


def test_json_line_starts_with_time_level_and_event(log_pipe):
    log_pipe.configure("json")
    Log().info("signed", height=5)
    [line] = log_pipe.lines()
    assert re.fullmatch(
        r'\{"ts":"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z","level":"info","event":"signed","height":5\}', line
    )


def test_plain_line_is_readable_and_has_no_colors(log_pipe):
    log_pipe.configure("plain")
    Log().warning("refused", reason="conflict")
    [line] = log_pipe.lines()
    assert "\x1b" not in line
    assert re.match(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z \[warning\s*\] refused\s+reason=conflict$", line)


def test_auto_format_is_json_without_a_terminal(log_pipe):
    log_pipe.configure("auto")
    Log().info("signed")
    assert log_pipe.objects()[0]["event"] == "signed"


def test_standard_library_records_use_the_same_format(log_pipe):
    log_pipe.configure("json")
    logging.getLogger("some.library").warning("took %d s", 3)
    [line] = log_pipe.objects()
    assert line["level"] == "warning"
    assert line["event"] == "took 3 s"
    assert line["logger"] == "some.library"


def test_traceback_is_one_json_line_without_local_variables(log_pipe):
    log_pipe.configure("json")
    try:
        fail(HIDDEN)
    except ValueError as error:
        Log().error("it failed", exc_info=error)
    [line] = log_pipe.objects()
    assert line["level"] == "error"
    assert "ValueError: boom" in line["exception"]
    assert HIDDEN not in str(line)


@pytest.mark.parametrize("log_format", ["console", "plain", "json"])
def test_untrusted_text_cannot_forge_lines_or_control_the_terminal(log_pipe, log_format):
    log_pipe.configure(log_format)
    logger = Log()
    logger.info("refused", chain="a\n2026-01-01 forged\x1b]0;title\x07\u2028\x9b31m", who="\x1b]0;\x07")
    logger.info("refused\nforged\x1b]0;title\x07\u2028\x9b31m")
    text = log_pipe.text()
    assert len(text.splitlines()) == 2
    assert "\x1b]" not in text
    assert "\x07" not in text
    assert "\x9b" not in text


def test_unrenderable_value_does_not_raise(log_pipe):
    log_pipe.configure("json")
    Log().info("signed", value=Unprintable())
    [line] = log_pipe.objects()
    assert line["event"] == "a log line could not be rendered"
    assert line["error"] == "RuntimeError"


def test_full_pipe_does_not_block_and_dropped_lines_are_counted(log_pipe):
    log_pipe.configure("json")
    started = time.monotonic()
    for number in range(5000):
        Log().info("x" * 100, number=number)
    assert time.monotonic() - started < within(2)
    reported = log_pipe.text()
    for _ in range(9):
        Log().info("again")
        reported += log_pipe.text()
    assert sum(int(lost) for lost in re.findall(r'"lost":(\d+)', reported)) + reported.count('"number"') == 5000


def test_full_disk_does_not_raise():
    full = os.open("/dev/full", os.O_WRONLY)
    configure_logging("info", "json", fd=full)
    Log().info("no space left")
    configure_logging("info", "auto")
    os.close(full)


@pytest.mark.parametrize("log_format", ["json", "plain", "console"])
@pytest.mark.parametrize("name", ["private_key", "client_secret", "seed", "PRIV_KEY", "password", "passwd"])
def test_field_with_sensitive_name_is_redacted(log_pipe, log_format, name):
    log_pipe.configure(log_format)
    Log().info("loaded", **{name: "hunter2"}, inside=[{name: "hunter2"}])
    text = log_pipe.text()
    assert "loaded" in text
    assert "hunter2" not in text


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.binary(min_size=16, max_size=64), st.sampled_from([bytes, bytearray, memoryview]))
def test_logged_bytes_are_truncated(log_pipe, value, kind):
    log_pipe.configure("json")
    Log().info("loaded", x=kind(value), y=[kind(value)], z={"a": (kind(value),)})
    shown = log_pipe.text()
    assert value.hex() not in shown.lower()
    assert base64.b64encode(value).decode() not in shown
    assert repr(value)[2:-1] not in shown


async def test_same_event_on_many_chains_is_one_line(log_pipe):
    log_pipe.configure("json")
    log = ChainsLog()
    for chain in ("a-1", "b-1", "c-1"):
        log.warning("still waiting", chain=chain, why="an election")
    log.warning("still waiting", chain="d-1", why="no key")
    await asyncio.sleep(0)
    reported = [json.loads(line) for line in log_pipe.lines()]
    assert [(line["chain"], line["why"]) for line in reported] == [("a-1, b-1, c-1", "an election"), ("d-1", "no key")]


def test_json_event_has_the_wording_that_was_logged(log_pipe):
    log_pipe.configure("json")
    Log().warning("the membership has changed", chain="a-1")
    [line] = log_pipe.objects()
    assert line == {"ts": line["ts"], "level": "warning", "event": "the membership has changed", "chain": "a-1"}
