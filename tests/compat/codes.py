"""Record the codes and exit statuses that a script sees in each state of the status gallery.

`released_codes.json` pins them. After adding a state to the gallery, pin it too, from the repository root:

    .venv/bin/python -m tests.compat.codes

That never changes an existing entry. Edit one by hand only to correct a wrong result, and tell script authors about it.
"""

import io
import json
from contextlib import redirect_stdout
from http.client import HTTPConnection
from pathlib import Path

import typer

from cmkms.cli.options import OutputFormat
from cmkms.cli.terminal import print_findings
from cmkms.diagnosis.doctor.cluster import diagnose_cluster
from tests.support.fake_replica import FakeReplica
from tests.support.operator import Operator
from tests.support.states import ALL_STATES, Cluster

PINNED = Path(__file__).with_name("released_codes.json")


def observe(replica, title):
    """Put a `FakeReplica` into the gallery's state with this title, and return what scripts see of it."""
    replica.status = ALL_STATES[title](Cluster()).status()

    def run(*words):
        return Operator(Path("/nowhere")).run(*words, "--http-addr", str(replica.address))

    body = json.loads(run("status", "--json").out)
    [chain] = body["chains"]
    doctor_codes, doctor_exit = _doctor(replica.status)
    return {
        "verdict": [chain["verdict"]["outcome"], chain["verdict"]["code"]],
        "can_sign": chain["can_sign"],
        "code": chain["code"],
        "cause": chain["cause"],
        "warnings": [*chain["warnings"]],
        "problems": [problem["code"] for problem in body["problems"]],
        "doctor --json": doctor_codes,
        "doctor": doctor_exit,
        "status --check": run("status", "--check").code,
        "cluster wait": run("cluster", "wait", "--timeout", "0").code,
        "cluster wait --all": run("cluster", "wait", "--all", "--timeout", "0").code,
        "/readyz": _http_status(replica, "/readyz"),
        "/readyz?all": _http_status(replica, "/readyz?all"),
    }


def _doctor(status):
    """Return the codes of the findings about signing, and the exit status on a host that passes the other checks."""
    exit_status = 0
    with redirect_stdout(io.StringIO()) as printed:
        try:
            print_findings(diagnose_cluster(status), OutputFormat.JSON)
        except typer.Exit as stopped:
            exit_status = stopped.exit_code
    first, *others = (finding["code"] for finding in json.loads(printed.getvalue()))
    return [first, *filter(None, others)], exit_status


def _http_status(replica, path):
    connection = HTTPConnection(replica.address.host, replica.address.port, timeout=30)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


def load_pinned():
    return json.loads(PINNED.read_text())


def _pin_new_states():
    pinned = load_pinned()
    with FakeReplica() as replica:
        pinned |= {title: observe(replica, title) for title in ALL_STATES if title not in pinned}
    lines = (f"  {json.dumps(title)}: {json.dumps(seen)}" for title, seen in pinned.items())
    PINNED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    _pin_new_states()
