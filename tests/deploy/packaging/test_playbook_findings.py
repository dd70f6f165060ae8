"""Which of doctor's findings the playbook shows for a cluster that has not signed yet."""

import runpy

import pytest

from tests.support.packaging.playbook import ROLE

unexpected = runpy.run_path(ROLE / "filter_plugins/findings.py")["unexpected_before_cutover"]

NODE = "tcp://10.0.0.20:9440"
NOT_LISTENING = {"address": NODE, "state": "dialling", "reason": "refused"}
INACTIVE = {
    "guard": {"state": "unborn"},
    "remedy": {"command": ["cmkms", "cluster", "activate", "testnet-1"]},
    "connections": [NOT_LISTENING],
}
GENERATED = {"is_new_key": True, "guard": {"state": "armed"}, "remedy": None}


def error(about, code=""):
    return {"kind": "bad", "about": about, "text": "any wording", "code": code}


CANNOT_SIGN = error("signing", "not-ready")
NO_NODE = error(NODE)
NO_VALIDATOR = error("validator", "no-validator")


def shown(findings, *, is_new_key=False, **chain):
    return unexpected(findings, {"chains": [INACTIVE | chain]}, is_new_key=is_new_key)


@pytest.mark.parametrize("node", [NOT_LISTENING, {"address": NODE, "state": "waiting", "reason": ""}])
def test_cluster_that_only_awaits_its_cutover_has_no_findings(node):
    assert shown([CANNOT_SIGN, NO_NODE], connections=[node]) == []


@pytest.mark.parametrize(
    "finding",
    [
        error("kms-1"),
        error("signing", "key-unavailable"),
        error("validator", "tombstoned"),
        error("tcp://10.0.0.21:9440"),
        NO_VALIDATOR,
        error("clock", "clock") | {"kind": "doubt"},
    ],
)
def test_other_errors_and_warnings_are_shown(finding):
    assert shown([CANNOT_SIGN, finding, NO_NODE]) == [finding]


@pytest.mark.parametrize("reason", ["timeout", "wrong_id", "closed"])
def test_node_that_fails_in_another_way_is_shown(reason):
    assert shown([CANNOT_SIGN, NO_NODE], connections=[NOT_LISTENING | {"reason": reason}]) == [NO_NODE]


@pytest.mark.parametrize("chain", [{"guard": {"state": "fused"}}, {"remedy": None}])
def test_obstacle_that_activation_does_not_remove_is_shown(chain):
    assert shown([CANNOT_SIGN], **chain) == [CANNOT_SIGN]


@pytest.mark.parametrize("code", ["no-node", "no-relay"])
def test_generated_key_is_not_expected_to_have_a_node_or_a_validator_yet(code):
    findings = [error("signing", code), NO_NODE, NO_VALIDATOR]
    assert shown(findings, **GENERATED) == []


def test_generated_key_whose_node_is_unreachable_is_shown():
    findings = [error("signing", "no-node"), NO_NODE]
    assert shown(findings, connections=[NOT_LISTENING | {"reason": "timeout"}], **GENERATED) == findings


def test_everything_is_shown_if_a_finding_could_be_about_another_chain():
    assert unexpected([CANNOT_SIGN], {"chains": [INACTIVE, INACTIVE]}, is_new_key=False) == [CANNOT_SIGN]
