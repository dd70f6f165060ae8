"""Run every check against a state of the status gallery."""

import io
import json
from contextlib import redirect_stdout
from http.client import HTTPConnection
from pathlib import Path

import typer

from cmkms.cli.options import OutputFormat
from cmkms.cli.terminal import print_findings
from cmkms.diagnosis.doctor.cluster import diagnose_cluster
from tests.support.operator import Operator
from tests.support.states import all_statuses


def observe(replica, title):
    """Put a `FakeReplica` into the gallery's state with this title, and return what scripts see of it."""
    replica.status = all_statuses()[title]

    def run(*words):
        return Operator(Path("/nowhere")).run(*words, "--http-addr", str(replica.address))

    [chain] = json.loads(run("status", "--json").out)["chains"]
    return {
        "verdict": [chain["verdict"]["outcome"], chain["verdict"]["code"]],
        "can_sign": chain["can_sign"],
        "doctor": _doctor(replica.status),
        "status --check": run("status", "--check").code,
        "cluster wait": run("cluster", "wait", "--timeout", "0").code,
        "cluster wait --all": run("cluster", "wait", "--all", "--timeout", "0").code,
        "/readyz": _http_status(replica, "/readyz"),
        "/readyz?all": _http_status(replica, "/readyz?all"),
    }


def _doctor(status):
    """Return the doctor's exit status on a host that passes its other checks."""
    with redirect_stdout(io.StringIO()):
        try:
            print_findings(diagnose_cluster(status), OutputFormat.JSON)
        except typer.Exit as stopped:
            return stopped.exit_code
    return 0


def _http_status(replica, path):
    connection = HTTPConnection(replica.address.host, replica.address.port, timeout=30)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()
