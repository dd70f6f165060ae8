"""Lines carry a syslog priority if they go to the journal, and only then."""

import io
import logging
import os

import pytest

from cmkms.common.systemd import CriticalStream
from cmkms.monitoring.logs import Log
from tests.support import fork_server


def stream_id(fd, other_inode=0):
    return f"{os.fstat(fd).st_dev}:{os.fstat(fd).st_ino + other_inode}"


@pytest.mark.parametrize("log_format", ["json", "plain", "console"])
def test_every_line_has_the_priority_of_its_event(log_pipe, monkeypatch, log_format):
    monkeypatch.setenv("JOURNAL_STREAM", stream_id(log_pipe.write_fd))
    log_pipe.configure(log_format)
    for write in (Log().debug, Log().info, Log().warning, Log().critical, logging.getLogger("library").warning):
        write("event")
    assert [line[:3] for line in log_pipe.lines()] == ["<7>", "<6>", "<4>", "<2>", "<4>"]
    Log().error("it failed", exc_info=ValueError("first\n<7>second"))
    assert {line[:3] for line in log_pipe.lines()} == {"<3>"}


def test_redirected_log_has_no_priorities(log_pipe, monkeypatch):
    monkeypatch.setenv("JOURNAL_STREAM", stream_id(log_pipe.write_fd, other_inode=1))
    log_pipe.configure("json")
    Log().warning("event")
    assert log_pipe.objects()[0]["event"] == "event"


def test_line_written_in_pieces_has_one_priority():
    stream = CriticalStream(io.BytesIO(), "utf-8", line_buffering=True)
    stream.writelines(["Traceback\n  ", "", "File", "\n", "", "Error\n"])
    assert stream.buffer.getvalue() == b"<2>Traceback\n<2>  File\n<2>Error\n"


@pytest.mark.parametrize("command", ["start", "relay --log-format plain", "kms-server --no-such-flag"])
def test_error_that_ends_a_service_is_critical(log_pipe, tmp_path, command):
    words = [*command.split(), "--home", tmp_path]
    with open(log_pipe.write_fd, "wb", closefd=False) as journal:
        done = fork_server.run(*words, stderr=journal, JOURNAL_STREAM=stream_id(log_pipe.write_fd))
    assert done.returncode == 2
    assert {line[:3] for line in log_pipe.lines() if line} == {"<2>"}
