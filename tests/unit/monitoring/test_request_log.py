"""The request log: lines for signatures, refusals and connection errors, and their rate limiting."""

from msgspec.structs import replace

from cmkms.monitoring.events import ConnectionEvent, RawBytesEvent
from cmkms.monitoring.history import History
from cmkms.monitoring.logs import Log
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.request_log import RequestLog
from cmkms.monitoring.timeline import CompletedRequest
from tests.support.reports import scrape, sign_event
from tests.support.statuses import STATUS

ADDRESS = "tcp://10.0.0.1:26659"

BLOCK = bytes.fromhex("A1B2C3D4") + bytes(28)
SIGNED = sign_event("testnet-1", "precommit", height=1234, round=1, block_hash=BLOCK, who=ADDRESS, seconds=0.00041234)

REFUSED = replace(SIGNED, result="refused", reason="regression", detail="round 1 is below round 2")

TROUBLE = ConnectionEvent("testnet-1", ADDRESS, "dialling", "refused", "Connection refused")


class Clock:
    """A clock that the test advances."""

    def __init__(self):
        self.now = 1000.0

    def __call__(self):
        return self.now


def journal(clock=None):
    return RequestLog(Log(), Metrics(["testnet-1"]), clock=clock or Clock())


def test_signature_is_one_json_line(log_pipe):
    log_pipe.configure("json")
    journal().signed(SIGNED)
    [line] = log_pipe.objects()
    del line["ts"]
    about = {"level": "info", "event": "signed", "chain": "testnet-1", "who": ADDRESS, "ms": 0.412}
    vote = {"type": "precommit", "hrs": "1234/1/3", "height": 1234, "round": 1, "step": 3, "block": "A1B2C3D4"}
    assert line == about | vote


def test_raw_bytes_are_logged_with_their_id(log_pipe):
    log_pipe.configure("json")
    clock = Clock()
    written = journal(clock)
    for _ in range(100):
        written.raw_bytes(RawBytesEvent("testnet-1", "compactBlock", 35_000, ADDRESS, "signed", seconds=0.0002))
        clock.now += 0.4
    first, second = log_pipe.objects()
    assert (first["event"], first["id"], first["bytes"]) == ("raw bytes signed", "compactBlock", 35_000)
    assert second["times"] == 76


def test_refusal_is_one_line_with_reason_and_detail(log_pipe):
    log_pipe.configure("json")
    journal().signed(REFUSED)
    [line] = log_pipe.objects()
    assert line["reason"] == "regression"
    assert line["detail"] == "round 1 is below round 2"
    assert line["hrs"] == "1234/1/3"


def test_repeated_connection_error_is_logged_once_per_30_s(log_pipe):
    log_pipe.configure("json")
    clock = Clock()
    written = journal(clock)
    for _ in range(97):
        written.connection(TROUBLE)
        clock.now += 0.5
    lines = log_pipe.objects()
    assert [line["times"] for line in lines] == [1, 61]
    assert lines[1]["event"] == "validator connection: refused"


def test_signature_is_one_short_line_in_plain_format(log_pipe):
    log_pipe.configure("plain")
    journal().signed(SIGNED)
    [line] = log_pipe.lines()
    assert line.partition("] ")[2] == (f"signed precommit 1234/1 chain=testnet-1 block=A1B2C3D4 ms=0.412 who={ADDRESS}")


def test_conflicting_proposal_is_not_an_alarm(log_pipe, tmp_path):
    """Each of a validator's nodes builds its own proposal, so only conflicting votes are alarming."""
    log_pipe.configure("json")
    vote = replace(REFUSED, reason="conflict")
    metrics = Metrics(["testnet-1"])
    history = History(tmp_path / "history")
    for event in (replace(vote, kind="proposal", step=1), vote):
        RequestLog(Log(), metrics).signed(event)
        history.request(CompletedRequest(when=1000.0, at="a", event=event, waited=0.0))
    assert [line["level"] for line in log_pipe.objects()] == ["info", "error"]
    assert [entry.text.split(" on ")[0] for entry in history.latest] == ["Refused: precommit 1234/1"]
    page = scrape(metrics, STATUS).decode()
    for reason in ("proposal", "conflict"):
        assert f'cmkms_double_sign_prevented_total{{chain_id="testnet-1",reason="{reason}"}} 1.0' in page
