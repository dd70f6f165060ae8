"""Faults that the cutover and the way back once had, or that one missing check would bring back."""

from contextlib import nullcontext

from cmkms.cli.commands.cluster import cutover, resume
from cmkms.cli.commands.cluster.cutover import Cutover
from cmkms.cli.migration import local_tmkms
from cmkms.cli.migration.local_node import LocalNode
from cmkms.core.guard import proof_rule
from cmkms.replica.key import deferral
from tests.sim.commands.bugs import fault
from tests.sim.commands.plans import Plan
from tests.sim.mutations.patching import rewrite


def _take_any_connection_for_the_end(product):
    def require_connection(self, node):
        if not self._history().chain_node_count:
            require_switched(self, node)

    require_switched = Cutover._require_node_switched
    product.setattr(Cutover, "_require_node_switched", require_connection)
    product.setattr(LocalNode, "signing", lambda _node, _pub_key: [])
    product.setattr(Cutover, "_require_unchanged", lambda _cutover, _state: None)


def _check_only_once(product):
    """Having seen the old signer replaced, never look at it again."""

    def require_replaced(self):
        if not hasattr(self, "was_replaced"):
            real_check(self)
            self.was_replaced = True

    real_check = Cutover._replace_signer
    product.setattr(Cutover, "_replace_signer", require_replaced)


def _skip_last_check(product):
    rewrite(product, Cutover._retire_old_signer, "self._require_unchanged(final_state)  #", "pass  #")


def _look_beside_configuration(product):
    product.setattr(local_tmkms, "_files", lambda chain, _settings, _learned: chain.files)
    product.setattr(cutover, "require_current_state", lambda *_: None)  # Both files were current at the cutover.
    product.setattr("cmkms.cli.commands.init_from.require_current_state", lambda *_: None)


def _waive_proof_on_own_node(product):
    product.setattr(proof_rule, "_vouches_for_tip", lambda _node: True)


def _trust_state_from_before_boot(product):
    product.setattr(cutover, "boot_time", lambda: 0)


def _honor_marker_forever(product):
    product.setattr(deferral, "must_defer", lambda key, _now: _has_marker(key))


def _has_marker(key):
    return key.files.home.no_dialing_marker(key.key_id).exists()


def _reclaim_during_export(product):
    product.setattr(resume, "key_lock", lambda _home: nullcontext())


def _leave_key_at_reclaim(product):
    product.setattr(resume, "take_key_back", lambda *_: None)


_RUNNING = "key taken from a running signer"
_BY_OLD_SIGNER = "double-sign by cmkms and the old signer"
_TWICE = "double-sign by cmkms and cmkms"
_THERE = "activate; obey; obey; wait 5"

BUGS = {
    "cutover-beside-running-node": fault(
        _take_any_connection_for_the_end, _RUNNING, Plan.parse("node-own", "start spare; activate; wait 5")
    ),
    "abandoned-cutover-takes-key": fault(
        _check_only_once,
        _RUNNING,
        Plan.parse("node-own", "activate; obey; start spare; stop node; wait 2; stop spare; undo; start node; wait 3"),
    ),
    "signer-restarts-as-key-moves": fault(
        _skip_last_check, _RUNNING, Plan.parse("tmkms-own", "stop old; after 2 start old; activate; wait 3")
    ),
    "state-beside-tmkms-configuration": fault(
        _look_beside_configuration, _BY_OLD_SIGNER, Plan.parse("tmkms-own", f"{_THERE}; wait 5; export; obey")
    ),
    "restored-machine": fault(
        _waive_proof_on_own_node,
        _TWICE,
        Plan.parse("node-own-needed", f"{_THERE}; snapshot; wait 3; restore; wait 3"),
    ),
    "restored-cutover-is-repeated": fault(
        _trust_state_from_before_boot,
        _TWICE,
        Plan.parse("node-own-needed", "edit; restart; wait 2; snapshot; activate; wait 5; restore; activate; wait 5"),
    ),
    "killed-export-stops-signing": fault(
        _honor_marker_forever,
        "active replica kept from signing",
        Plan.parse("tmkms-own", f"{_THERE}; after 1 kill; export; stop replica; start replica; wait 12"),
    ),
    "reclaim-during-export": fault(
        _reclaim_during_export, _BY_OLD_SIGNER, Plan.parse("tmkms-own", f"{_THERE}; after 4 reclaim; export; wait 8")
    ),
    "reclaim-leaves-key": fault(
        _leave_key_at_reclaim, _BY_OLD_SIGNER, Plan.parse("tmkms-own", f"{_THERE}; export; reclaim; wait 8")
    ),
}
