"""Routine work on a busy host needs no operator, and a guard refuses a height only if a sentry objects to it.

Three replicas sign for one of four validators, with blocks of about a second and a healthy sentry in `rpc`. The chain
advances without this validator, so every pause leaves its node behind. Two busy processes compete for the CPU.

While the relay keeps the node connected, no request may be refused. A vote that is merely late depends on the host, so
it is only reported here; `outages.py` holds the procedures to their budgets.
"""

import re
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.chain.commits import Flag
from tests.chain.node import REFUSAL
from tests.chain.routine_work import Validator

# Other tests would add to the load.
pytestmark = [pytest.mark.realnode, pytest.mark.exclusive, pytest.mark.timeout(3600)]

BUSY_PROCESSES = 2


def keep_busy(stack):
    """Run processes that each use a whole core until `stack` is closed."""
    for _ in range(BUSY_PROCESSES):
        process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
        stack.callback(process.kill)


PROCEDURES = {
    "membership-relay": (Validator.membership_change, True),
    "membership-direct": (Validator.membership_change, False),
    "rolling-relay": (Validator.rolling_restart, True),
    "rolling-direct": (Validator.rolling_restart, False),
    "relay-handover": (Validator.relay_handover, True),
    "relay-outage": (Validator.relay_outage, True),
    "relay-restart": (Validator.relay_restart, True),
}
LEAVE_THE_NODE_WITHOUT_A_RELAY = {Validator.relay_outage, Validator.relay_restart}


@pytest.mark.parametrize(
    ("procedure", "has_relay", "times"),
    [
        pytest.param(*PROCEDURES["relay-outage"], 3, id="relay-outage-3x"),
        *(pytest.param(*case, 20, id=f"{name}-20x", marks=pytest.mark.proof) for name, case in PROCEDURES.items()),
    ],
)
def test_signing_resumes_and_only_objections_cost_votes(
    make_node, ended, tmp_path, figure, procedure, has_relay, times
):
    validator = Validator(tmp_path, make_node, ended, has_relay=has_relay)
    own = validator.node
    sentry = validator.sentry
    first = sentry.height()
    logged = len(own.log.read_text())
    with ExitStack() as load:
        keep_busy(load)
        for turn in range(times):
            procedure(validator, turn)
            validator.wait_until_voting()

    refusals = [line for line in own.log.read_text()[logged:].splitlines() if REFUSAL in line]
    commits = sentry.check_commits(first, sentry.height() - 1)
    signed = sum(commit.flags[own.validator_address()] is Flag.COMMIT for commit in commits)
    figure(f"{len(refusals)} requests refused; {signed} of {len(commits)} blocks have this validator's precommit")
    lines = [line for log in tmp_path.glob("node-*.log") for line in log.read_text().splitlines() if "rule" in line]
    skips = [line for line in lines if "the unverified guard skips a height" in line]
    assert len(skips) < len(lines), "no verification was logged"
    assert all(re.search("already-(committed|voted)", line) for line in skips), "\n".join(skips)
    assert all("is skipped" in line for line in refusals), "\n".join(refusals)
    if procedure not in LEAVE_THE_NODE_WITHOUT_A_RELAY and has_relay:
        assert not refusals, "\n".join([*refusals, validator.logs()])
