"""Add each chain's verdict to the JSON status, so that a script gets the same answer as an operator.

A verdict is derived from the rest of the status wherever it is shown, as the screen is. `cmkms status --json` therefore
has it even if the replica runs an earlier release.
"""

from __future__ import annotations

from msgspec import Raw, Struct, json

from cmkms.diagnosis.verdict import Verdict, verdicts
from cmkms.monitoring.status import NodeStatus

_JsonObject = dict[str, Raw]
"""A JSON object whose values stay encoded, which preserves any fields that this release does not know."""


class VerdictStatus(Struct, frozen=True):
    """A `Verdict` as scripts see it. `outcome` and `code` are also the labels of the metric `cmkms_verdict`."""

    outcome: str
    code: str
    reasons: tuple[str, ...]
    remedy: str

    @classmethod
    def of(cls, verdict: Verdict) -> VerdictStatus:
        return cls(verdict.outcome.label, verdict.code, verdict.reasons, verdict.advice)


def with_verdicts(document: str, status: NodeStatus) -> str:
    """Return `document`, which is `status` in JSON, with a `verdict` in each of its chains."""
    by_chain_id = {chain.chain_id: verdict for chain, verdict in verdicts(status)}
    body = json.decode(document, type=_JsonObject)
    encoded_chains = json.decode(body.get("chains", b"[]"), type=list[_JsonObject])
    chains = [
        encoded | {"verdict": VerdictStatus.of(by_chain_id[chain.chain_id])}
        for encoded, chain in zip(encoded_chains, status.chains, strict=True)
    ]
    return json.encode(body | {"chains": chains}).decode()
