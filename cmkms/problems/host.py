"""Problems with a replica's process or host, as reported by the status and by `cmkms doctor`."""

from pathlib import PurePath

from cmkms.problems.actions import Action, Platform, current_platform, is_mounted_read_only
from cmkms.problems.problem import Problem, Remedy

# ---------------------------------------------------------------------------------------------------------- the process


class Unreachable(Problem, frozen=True):
    code = "this-machine"
    message = "the other replicas cannot connect to {replica}: {cause}"

    replica: str
    cause: Problem


class DiskSlow(Problem, frozen=True):
    code = "disk-slow"
    message = "the disk on {replica} is slow: a write took {seconds:.1f} s, which stalls the replica"
    command = "iostat -x 5"
    run_on = "{replica}"
    first = "stop whatever else is writing to that disk"

    replica: str
    seconds: float


class PeerDiskSlow(DiskSlow, frozen=True):
    message = "its disk is slow: a write took {seconds:.1f} s, which stalls the replica"


class ReplicaPaused(Problem, frozen=True):
    code = "replica-paused"
    message = "{replica} did not run for {seconds:.1f} s, so its peers may only appear to be offline"
    command = "vmstat 5"

    replica: str
    seconds: float


class NoStatusPage(Problem, frozen=True):
    code = "service-degraded"
    message = "the status page and metrics are unavailable: http_addr: {reason}"

    reason: str


class NoControlSocket(Problem, frozen=True):
    code = "service-degraded"
    message = "the control socket is unavailable, so CLI commands will not work: {path}: {reason}"

    path: PurePath
    reason: str


class JobFailed(Problem, frozen=True):
    code = "internal-error"
    message = "{subject}: {cause}"

    subject: str
    cause: Problem


class RestartNeeded(Problem, frozen=True):
    code = "restart-needed"
    message = "config.toml has a change that requires a restart"
    advice = "{first}, then {restart} on one replica at a time"
    command = Action.RESTART.command
    first = "make sure that `cmkms config check` passes"

    @property
    def restart(self) -> str:
        return Action.RESTART.render()

    @property
    def remedy(self) -> Remedy | None:
        return super().remedy if current_platform() is Platform.HOST else None


class TurnedAway(Problem, frozen=True):
    code = "turned-away"
    message = "this host has been replaced or removed: it is being rejected by {peers}"
    advice = "If that was intended, {disable}, so that it cannot restart, and delete its key"

    peers: tuple[str, ...]

    @property
    def disable(self) -> str:
        return Action.DISABLE.render()


class ConfigUnreadable(Problem, frozen=True):
    code = "config-not-applied"
    message = "config.toml is invalid, so this replica is still using its previous settings: {cause}"

    cause: Problem


class SettingsNotApplied(Problem, frozen=True):
    code = "config-not-applied"
    message = (
        "{chain}: the new settings in config.toml cannot be applied yet, so the previous ones are still in use: {cause}"
    )

    chain: str
    cause: Problem


class ChainUnlisted(Problem, frozen=True):
    code = "config-not-applied"
    message = "{chain}: this chain is no longer in config.toml, and will stop unless that file is invalid or changes"
    advice = "Add it back, or run {run} to stop signing for it now"
    command = "cmkms chain remove {chain}"

    chain: str


class ChainNotOpen(Problem, frozen=True):
    code = "chain-not-opened"
    message = (
        "{key_id} is not open on this replica: {cause}. Fix that and try again, or run the command on another replica"
    )

    key_id: str
    cause: Problem


class StillLoading(Problem, frozen=True):
    code = "chain-not-opened"
    message = "it is configured, but has not been loaded yet; see {run} and the log"
    command = "cmkms status"


class ChainInactiveHere(Problem, frozen=True):
    code = "chain-not-opened"
    message = "{chain} is active on {replicas:and} but not on this replica; run the command there instead"

    chain: str
    replicas: tuple[str, ...]


class ChainOnlyElsewhere(Problem, frozen=True):
    code = "chain-not-opened"
    message = (
        "{chain} is not configured on this replica, so its members will not change. Before you stop any replica, run "
        "the same command on {replicas:or}"
    )

    chain: str
    replicas: tuple[str, ...]


class FormerNodesServed(Problem, frozen=True):
    code = "config-not-applied"
    message = "{chain}: no node is reachable at {listed}, so this replica keeps the previous address, {former}"

    chain: str
    listed: tuple[str, ...]
    former: tuple[str, ...]


class NewNodeNotVoting(Problem, frozen=True):
    code = "new-node-not-voting"
    message = (
        "{chain}: the new node at {listed} is not requesting votes at the chain's height yet, so this replica keeps "
        "the previous address, {former}, until it does"
    )

    chain: str
    listed: tuple[str, ...]
    former: tuple[str, ...]


class NodeLeftToOldSigner(Problem, frozen=True):
    code = "node-left-to-old-signer"
    message = "{chain}: this replica does not dial the node, so that it cannot displace tmkms"
    advice = "Only if this replica is to replace tmkms, run `cmkms cluster activate`"

    chain: str


class NoiseIdentityMissing(Problem, frozen=True):
    code = "noise-id-missing"
    message = (
        "{chain}: this replica cannot derive a Noise ID, so it serves no noise:// node until a member sends it one"
    )
    advice = "If no member has one, put a node_key.json at {file} and restart this replica"

    chain: str
    file: PurePath


# --------------------------------------------------------------------------------------------------- the home directory


class WholeKeyLeftOver(Problem, frozen=True):
    code = "whole-key-left"
    message = (
        "{path} contains the whole key, although the cluster uses key shares. Keep one copy offline, then {delete}"
    )
    command = "shred -u {path}"
    first = "keep one copy offline"

    path: PurePath

    @property
    def delete(self) -> str:
        return f"run {self.run}" if self.remedy else Action.REMOVE_MOUNTED_KEY.render()

    @property
    def remedy(self) -> Remedy | None:
        return None if is_mounted_read_only(self.path) else super().remedy


class UnsafeDisk(Problem, frozen=True):
    code = "unsafe-disk"
    message = (
        "{path} is on {file_system}, so the guard could lose records in a power failure or a migration. Use a local "
        "ext4 or XFS disk, or --allow-unsafe-disk for testing"
    )

    path: PurePath
    file_system: str


class UnsafeDiskAllowed(Problem, frozen=True):
    code = "unsafe-disk"
    message = (
        "--allow-unsafe-disk: the guard is on {file_system} and can lose records. Never use this for a real validator"
    )

    file_system: str


class DiskUnwritable(Problem, frozen=True):
    code = "disk-fails"
    message = "cannot write to {path}: {reason}"
    advice = "Free up space or replace the disk"

    path: PurePath
    reason: str


class DiskFull(Problem, frozen=True):
    code = "disk-full"
    message = (
        "the disk that holds {path} is running out of {resource}, so the history may be incomplete and membership "
        "changes may fail"
    )
    advice = "{free_space}. Delete nothing in `data/`"

    path: PurePath
    resource: str

    @property
    def free_space(self) -> str:
        return Action.FREE_SPACE.render()


class WritesSlow(Problem, frozen=True):
    code = "disk-fails"
    message = (
        "writes take {median} (maximum {longest}), and every signature waits for one. Use a local SSD with little "
        "other write traffic"
    )

    median: str
    longest: str


class ClockUnsynchronized(Problem, frozen=True):
    code = "clock"
    message = (
        "not synchronized. A wrong clock can delay signing after a reboot, and allow a double-sign after a restore or "
        "a migration (`clock-behind` in docs/SAFETY.md). Install chrony{on_host}"
    )

    @property
    def on_host(self) -> str:
        return Action.ON_HOST.render()


class PythonUnoptimized(Problem, frozen=True):
    code = "python"
    message = (
        "built without optimizations, which makes signing about 6% slower. Use a packaged Python, or build "
        "it with --enable-optimizations"
    )


class PythonTooNew(Problem, frozen=True):
    code = "python"
    message = (
        "the next system upgrade will install Python {version}, which this release does not support. Upgrade cmkms "
        "first"
    )

    version: str


# ---------------------------------------------------------------------------------------- the node and its RPC endpoint


class NodeSendsNothing(Problem, frozen=True):
    code = "wrong-node-address"
    message = (
        "accepts connections but sends nothing; either it uses another signer, or this is not its priv_validator_laddr"
    )


class NotANode(Problem, frozen=True):
    code = "wrong-node-address"
    message = "this is not a node's signer port; use the scheme and address from its priv_validator_laddr"


class RpcOfOtherChain(Problem, frozen=True):
    code = "rpc-fails"
    message = "{node} is on chain {theirs}, but this replica signs for {ours}"

    node: str
    theirs: str
    ours: str


class RpcCatchingUp(Problem, frozen=True):
    code = "rpc-fails"
    message = "{node} is still catching up, and will not request signatures until it has"

    node: str


class NoSlashingFigures(Problem, frozen=True):
    code = "rpc-fails"
    message = "missed blocks and jail status are unavailable: {reason}"

    reason: str


class SentriesUnusable(Problem, frozen=True):
    code = "rpc-fails"
    message = (
        "{reasons}. After a restart, votes on {chain} may have to wait for it. Repair it, or replace it with "
        "another sentry under rpc in config.toml"
    )

    reasons: str
    chain: str


class NoSentry(Problem, frozen=True):
    code = "no-sentry"
    message = (
        "no node can confirm what the key for {chain} has signed. After a reboot, the guards then need a new block "
        "from the validator's own node, through its relay or in rpc, or else your confirmation. Add a sentry to "
        'config.toml, as in rpc = "http://10.0.0.30:26657"'
    )

    chain: str


class NoBlockSource(Problem, frozen=True):
    code = "no-sentry"
    message = (
        "neither `rpc` nor a relay shows the chain's blocks, so after a reboot the guards will sign nothing until you "
        "confirm a height"
    )
    advice = 'Add a sentry or the validator\'s own node to config.toml, as in rpc = "http://10.0.0.30:26657"'


class OnlyOwnNodes(Problem, frozen=True):
    code = "no-sentry"
    message = "`rpc` lists no sentry, only the validator's own node, so nothing shows the guards a vote that they lack"


class NeededKeyLacksSentry(Problem, frozen=True):
    code = "no-sentry"
    message = (
        "the chain cannot advance without this key, and only the validator's own node shows its blocks, so after a "
        "reboot the chain will halt until you confirm a height"
    )
    advice = 'Add a sentry on another host to config.toml, as in rpc = "http://10.0.0.30:26657"'


class KeyNeeded(Problem, frozen=True):
    code = "key-needed"
    message = (
        "the key for {chain} has a third of the voting power or more, so a guard cannot wait for a new block and could "
        "double-sign after a restore from a snapshot that is as recent as the latest block. List two independent "
        "sentries under rpc in config.toml, run only one validator node, and never restore a majority of the replicas"
    )

    chain: str


class LoadBalancer(Problem, frozen=True):
    code = "load-balancer"
    message = (
        "{node} is a load balancer: {count} different nodes respond there{including}. It could hide a sentry, and "
        "with it what the key for {chain} has signed. List each node directly under rpc in config.toml"
    )

    node: str
    count: int
    has_own_node: bool
    chain: str

    @property
    def including(self) -> str:
        return ", including the validator's own" * self.has_own_node
