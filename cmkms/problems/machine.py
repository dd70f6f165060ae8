"""What is wrong with the process or the machine of a replica, as the status and `cmkms doctor` report it."""

from __future__ import annotations

from pathlib import PurePath

from cmkms.problems.problem import Problem

# ---------------------------------------------------------------------------------------------------------- the process


class Unreachable(Problem, frozen=True):
    code = "this-machine"
    message = "the other replicas cannot connect to {replica}: {cause}"

    replica: str
    cause: Problem


class NoStatusPage(Problem, frozen=True):
    code = "service-degraded"
    message = "no status page and no metrics: http_addr {reason}"

    reason: str


class NoControlSocket(Problem, frozen=True):
    code = "service-degraded"
    message = "commands do not work here: {path}: {reason}"

    path: PurePath
    reason: str


class JobFailed(Problem, frozen=True):
    code = "internal-error"
    message = "{subject}: {cause}"

    subject: str
    cause: Problem


class RestartNeeded(Problem, frozen=True):
    code = "restart-needed"
    message = "config.toml has changed: restart this replica, one machine after the other"
    command = "sudo systemctl restart cmkms"
    first = "make sure that `cmkms config check` passes"


class ConfigUnreadable(Problem, frozen=True):
    code = "config-not-applied"
    message = "config.toml has a mistake, and this replica goes on with the former settings: {cause}"

    cause: Problem


class SettingsNotApplied(Problem, frozen=True):
    code = "config-not-applied"
    message = "{chain}: its new settings in config.toml cannot be used yet, so the former ones are: {cause}"

    chain: str
    cause: Problem


class ChainUnlisted(Problem, frozen=True):
    code = "config-not-applied"
    message = (
        "{chain}: config.toml does not have this chain any more. It is signed until this replica restarts: put it "
        "back into the file, or run {run} to stop signing for it"
    )
    command = "cmkms chain remove {chain}"

    chain: str


class FormerNodesServed(Problem, frozen=True):
    code = "config-not-applied"
    message = "{chain}: no node is reached at {listed}, so {former}, which was in config.toml before, is served"

    chain: str
    listed: tuple[str, ...]
    former: tuple[str, ...]


# ------------------------------------------------------------------------------------------------------------- the home


class WholeKeyLeftOver(Problem, frozen=True):
    code = "whole-key-left"
    message = "{path} is the whole key, though the cluster uses key shares. Keep one copy offline, then run {run}"
    command = "shred -u {path}"
    first = "keep one copy offline"

    path: PurePath


class UnsafeDisk(Problem, frozen=True):
    code = "unsafe-disk"
    message = (
        "{path} is on {file_system}: after a power cut or a move, the guard may have lost what was signed. Use a "
        "local disk with ext4 or xfs, or --allow-unsafe-disk for a test"
    )

    path: PurePath
    file_system: str


class UnsafeDiskAllowed(Problem, frozen=True):
    code = "unsafe-disk"
    message = (
        "--allow-unsafe-disk: the guard is on {file_system}, and can lose records. Never use this for a real validator"
    )

    file_system: str


class DiskUnwritable(Problem, frozen=True):
    code = "disk-fails"
    message = "{path} cannot be written: {reason}. Free some space, or replace the disk"

    path: PurePath
    reason: str


class DiskSlow(Problem, frozen=True):
    code = "disk-fails"
    message = (
        "a write takes {median}, at most {longest}, and each signature waits for a write. Use a local SSD that few "
        "other programs write to"
    )

    median: str
    longest: str


class ClockUnsynchronised(Problem, frozen=True):
    code = "clock"
    message = "not synchronised. Signing does not need it, a change of who signs does. Install chrony"


class PythonUnoptimised(Problem, frozen=True):
    code = "python"
    message = (
        "built without optimisation, so signatures take about 6 % longer. Use the Python of your distribution, or "
        "build it with --enable-optimizations"
    )


class PythonTooNew(Problem, frozen=True):
    code = "python"
    message = (
        "the next upgrade of this system brings Python {version}, and this release does not start with that. Install "
        "a newer release of cmkms first"
    )

    version: str


# ------------------------------------------------------------------------------------------------- the node and its RPC


class NotAHostName(Problem, frozen=True):
    code = "wrong-node-address"
    message = "{host} is not a host name. Correct validator_addr"

    host: str


class NodeSendsNothing(Problem, frozen=True):
    code = "wrong-node-address"
    message = "accepts connections, but sends nothing: it uses another signer, or this is not its priv_validator_laddr"


class WrongScheme(Problem, frozen=True):
    code = "wrong-node-address"
    message = "the node uses tcp:// there. Write tcp:// here, or noise:// into its priv_validator_laddr"


class NotANode(Problem, frozen=True):
    code = "wrong-node-address"
    message = "this is not a node. Write the address of its priv_validator_laddr"


class RpcOfOtherChain(Problem, frozen=True):
    code = "rpc-fails"
    message = "{node} is a node of {theirs}; this replica signs for {ours}"

    node: str
    theirs: str
    ours: str


class RpcCatchingUp(Problem, frozen=True):
    code = "rpc-fails"
    message = "{node} is still catching up, and needs no signatures until then"

    node: str


class NoSlashingFigures(Problem, frozen=True):
    code = "rpc-fails"
    message = "missed blocks and a jail cannot be shown: {reason}"

    reason: str


class SentriesUnusable(Problem, frozen=True):
    code = "rpc-fails"
    message = (
        "{reasons}. After a restart, votes of {chain} may wait for it. Repair it, or remove it from rpc in config.toml"
    )

    reasons: str
    chain: str


class NoSentry(Problem, frozen=True):
    code = "no-sentry"
    message = (
        "no node can show what the key of {chain} has signed: after a restore it may sign twice. Add a sentry to rpc "
        "in config.toml"
    )

    chain: str


class LoadBalancer(Problem, frozen=True):
    code = "load-balancer"
    message = (
        "{node} is a load balancer: it answers as {count} different nodes{including}. It can hide a sentry, and with "
        "it what the key of {chain} has signed. List each node directly in rpc in config.toml"
    )

    node: str
    count: int
    has_own_node: bool
    chain: str

    @property
    def including(self) -> str:
        return ", including the validator's own" * self.has_own_node
