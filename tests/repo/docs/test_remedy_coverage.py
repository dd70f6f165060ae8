"""Check that every troubleshooting remedy that advises a state-changing cmkms command has a test."""

import re
from pathlib import Path

from cmkms.problems.manual import entries
from tests.support.command_tree import tree
from tests.support.read_only_commands import READ_ONLY

_TESTS = Path(__file__).parents[2]
_TABLE_DRIVEN = "test_problem_is_reported_and_fixed_by_its_remedy"

TESTED = {
    "process/acceptance/test_guided_cutover.py": {
        "node-left-to-old-signer": "test_replica_leaves_the_node_to_tmkms_until_the_cutover_also_after_a_restart"
    },
    "process/faults/cluster/test_copied_home.py": {
        "duplicate-process": "test_original_gets_new_guard_after_duplicate_is_removed"
    },
    "process/faults/cluster/test_joining.py": {
        "removed": "test_replica_that_another_member_removed_erases_its_key_while_stopped",
        "waiting-to-join": "test_invited_hosts_get_the_settings_and_the_key_and_sign",
    },
    "process/faults/cluster/test_remedies.py": {
        "activation-failed": "test_activation_that_lost_a_guard_completes_after_it_is_restarted",
        "chain-not-served": "test_replica_that_lacks_a_chain_signs_for_it_once_it_is_added",
        "guard-corrupt": _TABLE_DRIVEN,
        "guard-disabled": _TABLE_DRIVEN,
        "guard-lost": _TABLE_DRIVEN,
        "guard-not-member": _TABLE_DRIVEN,
        "guard-rolled-back": _TABLE_DRIVEN,
        "home-not-member": "test_recreated_home_is_admitted_by_the_advised_command",
        "no-spare": "test_third_replica_lets_the_cluster_tolerate_a_failure",
        "not-approved": "test_split_names_the_command_that_approves_a_new_member",
        "not-listed": _TABLE_DRIVEN,
        "peer-hangs-up": _TABLE_DRIVEN,
        "peer-identity-changed": "test_recreated_peer_is_accepted_once_its_old_identity_is_forgotten",
    },
    "process/faults/cluster/test_watermark_reset.py": {
        "chain-reset": "test_restarted_chain_is_signed_from_height_one_after_reset"
    },
    "process/faults/standalone/test_activation.py": {
        "signed-by-another": "test_active_key_is_raised_to_state_of_another_signer"
    },
    "process/faults/standalone/test_height_confirmation.py": {
        "confirmation-needed": "test_only_the_halted_one_of_two_chains_needs_a_confirmation",
    },
    "process/faults/standalone/test_multi_chain_activation.py": {
        "begin-chain-left-out": "test_suspicious_or_misconfigured_chains_are_skipped_and_others_are_activated",
    },
    "process/faults/standalone/test_problem_reports.py": {
        "height-skipped": "test_skipped_height_can_be_confirmed_but_its_refusal_does_not_suggest_that",
    },
    "process/faults/standalone/test_remedies.py": {
        "fork-key": "test_fork_with_another_key_is_reported_until_it_is_removed",
        "key-discarded": "test_discarded_key_is_replaced_by_rotating_again",
        "key-exported": "test_exported_key_signs_once_it_is_activated_again",
        "no-home": "test_missing_home_is_created_by_init",
        "not-ready": "test_new_replica_signs_once_it_is_activated",
        "relay-changed": "test_relay_with_a_new_identity_is_served_once_the_old_one_is_forgotten",
        "rotation-waits": "test_rotation_that_waits_for_an_endpoint_is_finished_by_rotating_again",
        "wrong-node-id": "test_wrong_relay_id_is_corrected_with_the_line_that_the_relay_prints",
    },
    "chain/test_cosmos_sdk.py": {"old-signer-runs": "test_cutover_advice_says_to_stop_the_old_signer_first"},
    "process/secrets/test_backup.py": {"kms-no-backup": "test_service_accepts_publications_only_while_it_has_a_backup"},
    "process/secrets/test_deployment.py": {
        "kms-not-listed": "test_unlisted_server_receives_a_share_once_its_entry_is_added"
    },
    "process/secrets/test_migration.py": {
        "kms-file-releases": "test_migration_works_once_the_upgraded_servers_have_refused_to_start"
    },
    "sim/cluster/test_custody.py": {"key-taken": "test_takeover_and_its_remedy_survive_a_restart"},
    "sim/cluster/test_share_remedies.py": {
        "no-share": "test_renewal_replaces_a_lost_share",
        "wrong-share": "test_renewal_replaces_a_share_that_was_corrupt_in_memory",
    },
}
"""By file and entry code, the test that causes the problem and applies its remedy.

A test in the simulator sends the command's control request instead of running the command.
"""


def test_every_state_changing_remedy_is_covered_by_a_test():
    commands = {name for name, _, _ in tree()} - READ_ONLY.keys()
    changes_state = re.compile(rf"(`|\bcmkms )({'|'.join(commands)})[ `]")
    advising = {entry.code for entry in entries() if changes_state.search(entry.remedy)}
    assert advising == {code for tests in TESTED.values() for code in tests}


def test_named_tests_exist():
    quotes = {entry.code: entry.quotes for entry in entries()}
    for path, tests in TESTED.items():
        source = (_TESTS / path).read_text()
        for code, name in tests.items():
            assert f"def {name}(" in source, path
            if name == _TABLE_DRIVEN:
                assert any(f'"{quote}": (' in source for quote in quotes[code]), f"{path} has no row for {code}"
