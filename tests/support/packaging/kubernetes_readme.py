"""The commands in configs/kubernetes/README.md."""

from tests.support.markdown import repository
from tests.support.packaging.recipes import code_blocks

RECIPE = repository() / "configs" / "kubernetes"
_README = RECIPE / "README.md"

CHECK_NAMES, START, PREPARE_RELAY, ADD_SIDECARS, ACTIVATE, PIN_RELAY = code_blocks(_README, "Setup")
DIAL_SECOND_NODE, ADD_SECOND_SIDECARS, REMOVE_FIRST_NODE = code_blocks(_README, "A second node")
RESTART_NODE, STOP_NODES = code_blocks(_README, "Stopping or restarting a node")
(POLICY,) = code_blocks(_README, "Protecting the signer port")
(APPLY,) = code_blocks(_README, "Applying a change")
RESTART_IN_TURN, RESTART_TOGETHER = code_blocks(_README, "Restarting and upgrading")
(UPGRADE_RELAYS,) = code_blocks(_README, "Upgrading the relays")
REPLACE_GUARD, RESTORE_KEY_FILE = code_blocks(_README, "Commands that need a stopped replica")
(REPAIR,) = code_blocks(_README, "Repairing a broken pod")
DRAIN, UNCORDON = code_blocks(_README, "Draining a Kubernetes node")
DISCARD_VOLUME, READMIT, REMOVE_COMPROMISED = code_blocks(_README, "Recovering from a lost volume")
(REPLACE_ALL_REPLICAS,) = code_blocks(_README, "Starting over")
ADD_CHAIN, ACTIVATE_CHAIN, REMOVE_CHAIN = code_blocks(_README, "Adding and removing a chain")
SPLIT_KEY, REMOVE_KEY, MOVE_KEY, BACK_UP_NEW_KEY, PUBLISH_NEW_KEY, COPY_HOMES = code_blocks(_README, "Changing the key")
EXPORT, REMOVE_SIDECARS = code_blocks(_README, "Migrating back")
