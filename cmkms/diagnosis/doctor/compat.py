"""Backward compatibility for scripts that read the codes in `cmkms doctor --json`.

The first finding about signing has the general code that earlier releases gave the main problem. The finding for the
affected chain has the specific one.
"""

from __future__ import annotations

from cmkms.diagnosis.rules import GENERAL_CODES
from cmkms.monitoring.chain_health import Code
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.miss_causes import code_of
from cmkms.monitoring.status import NodeStatus


def general_code(status: NodeStatus, chain: ChainStatus, code: str) -> str:
    """Return the general code for a chain whose main problem has the specific `code`."""
    is_host_problem = any(problem.code == code for problem in status.problems)
    if is_host_problem:
        return Code.THIS_MACHINE
    if chain.missing and code in {Code.NO_NODE, Code.NO_RELAY, Code.VERIFICATION_PENDING}:
        return code_of(chain.missing.cause)
    # The JSON status has both levels for an obstacle, such as "not-ready" with the cause "key-exported".
    if not chain.missing and code in {chain.specific_code, Code.VERIFICATION_PENDING}:
        return chain.code
    return GENERAL_CODES.get(code, code)
