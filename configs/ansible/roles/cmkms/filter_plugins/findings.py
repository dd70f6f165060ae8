"""Leave out the findings of `cmkms doctor` that merely say that a new cluster has yet to be connected and activated.

The playbook prints those steps once, instead of an error for each on every replica. Findings are matched by their codes
and by the fields of `cmkms status`, because the wording of a message can change.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

Facts = Mapping[str, Any]

_ACTIVATE = ["cmkms", "cluster", "activate"]


def unexpected_before_cutover(findings: Sequence[Facts], status: Facts, *, is_new_key: bool) -> list[Facts]:
    """Return the findings that the remaining steps will not resolve, given the same replica's JSON `status`."""
    if len(status["chains"]) != 1:
        return list(findings)  # A finding does not say which chain it is about.
    [chain] = status["chains"]

    expected_codes = set()
    expected_nodes = {node["address"] for node in chain["connections"] if _is_not_listening(node)}
    if _awaits_activation(chain):
        expected_codes.add("not-ready")
        # A node that is still using the old signer leaves the replicas waiting in its backlog.
        expected_nodes |= {node["address"] for node in chain["connections"] if node["state"] == "waiting"}
    if all(node["address"] in expected_nodes for node in chain["connections"]):
        expected_codes |= {"no-node", "no-relay"}  # A generated key is active already, and lacks only its node.
    if is_new_key:
        expected_codes.add("no-validator")  # The first step is to register the key.
    return [
        finding
        for finding in findings
        if finding.get("code") not in expected_codes and finding["about"] not in expected_nodes
    ]


def _is_not_listening(node: Facts) -> bool:
    """Return True if the node's host refuses the connection, as it does until the node is set up for a signer."""
    return node["state"] == "dialling" and node.get("reason") == "refused"


def _awaits_activation(chain: Facts) -> bool:
    """Return True if activation is the remedy. The code `not-ready` alone also covers other obstacles."""
    remedy = chain.get("remedy") or {}
    command = remedy.get("command") or []
    return chain["guard"]["state"] == "unborn" and command[: len(_ACTIVATE)] == _ACTIVATE


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"cmkms_unexpected_before_cutover": unexpected_before_cutover}
