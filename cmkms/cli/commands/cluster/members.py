"""What `cluster add`, `remove` and `renew-guard` share: finding the members, and saving this host's peer list.

Each command rewrites the local replica's peer list as needed and approves the change. The other replicas learn the new
addresses, and the guards then agree on the new roster.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from cmkms.cli.deadline import Deadline, NotYetError, settled
from cmkms.cli.open_chains import require_open
from cmkms.cli.replica_client import ReplicaClient
from cmkms.config.model import Peer
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.problems.guards import ReclaimExportedKey, ReclaimTakenKey
from cmkms.replica.control.replies import MachinesReply, ServedKey
from cmkms.replica.control.requests import GetMachines, SetPeers

_SETTLE_SECONDS: Final = 5.0
"""Time allowed for a newly started replica to connect, learn its peers' versions and fetch missing keys."""


def find_members(home: str | None, *, changing: Collection[str]) -> tuple[MachinesReply, list[ReplicaClient]]:
    """Return the membership of each current or pending key, and a client for each active chain.

    Args:
        home: Home directory of the replica to query.
        changing: Replicas that the command adds or removes.

    Raises:
        OperatorError: If the membership cannot be changed at the moment.
    """
    require_open(home)
    replica = ReplicaClient(home)
    cluster = settled(partial(replica.call, GetMachines()), lambda reply: reply.is_catching_up, _SETTLE_SECONDS)
    if not cluster.members:
        if cluster.others_sign and cluster.unreachable:
            raise OperatorError(describe_cut_off(cluster))
        raise OperatorError("this replica is not active for any chain yet; run the command on an active member")
    chain_clients = [ReplicaClient(home, chain) for chain in dict.fromkeys(map(chain_of, cluster.members))]
    keys = current_keys(chain_clients)
    if stopped := next((key for key in keys if key.is_exported), None):
        raise OperatorError((ReclaimTakenKey if stopped.is_taken else ReclaimExportedKey)(stopped.chain_id))
    if threshold_key := next((key for key in keys if key.in_shares), None):
        replica.require_approved(threshold_key, changing)
    return with_current_keys(cluster, keys), chain_clients


def describe_cut_off(cluster: MachinesReply) -> str:
    return (
        "this replica cannot determine the current membership because it cannot reach "
        f"{', '.join(cluster.unreachable)}. If the membership has changed since this home was backed up, set `peer` "
        "in its config.toml to the lines that `cmkms identity show` prints on the current members, then restart it. "
        "Otherwise, check `cmkms status`"
    )


def current_keys(chain_clients: Iterable[ReplicaClient]) -> list[ServedKey]:
    return [key for client in chain_clients for key in client.served_keys() if key.is_current]


def with_current_keys(cluster: MachinesReply, keys: Sequence[ServedKey]) -> MachinesReply:
    """Restrict a reply to `keys`, because a key that is about to be retired may have a stale membership."""
    return replace(
        cluster,
        members={key.id: cluster.members[key.id] for key in keys if key.id in cluster.members},
        guard_problems={key.id: cluster.guard_problems[key.id] for key in keys if key.id in cluster.guard_problems},
    )


def describe_members(cluster: MachinesReply) -> str:
    signing = {*members for members in cluster.members.values()}
    return f"the members are {', '.join(sorted(signing))}"


def was_removed(cluster: MachinesReply) -> bool:
    """Return whether the responding replica is no longer a member for any key."""
    return all(cluster.me not in members for members in cluster.members.values())


def describe_removed(cluster: MachinesReply) -> str:
    return f"{cluster.me} is not a member; {describe_members(cluster)}. Run the command on one of them"


def identities_of(name: str, cluster: MachinesReply) -> set[str]:
    """Return the identities, in hex, under which the replica `name` is a member for any key."""
    return {members[name] for members in cluster.members.values() if name in members}


def save_peers(
    replica: ReplicaClient,
    cluster: MachinesReply,
    new: Mapping[str, Peer],
    removed: Collection[str],
    deadline: Deadline,
) -> None:
    """Set the replica's peer list to the current members plus `new` and minus `removed`."""
    members_of_any_key = {cluster.me}.union(*cluster.members.values())
    members = members_of_any_key - set(removed)
    lines = {name: cluster.lines[name] for name in members} | {name: str(peer) for name, peer in new.items()}
    set_peers(replica, [lines[name] for name in sorted(lines)], deadline)


def set_peers(replica: ReplicaClient, peer_list: list[str], deadline: Deadline) -> None:
    """Replace the replica's peer list, and wait until it has loaded the list and shown it to its peers."""
    replica.call(SetPeers(lines=peer_list))

    def require_loaded() -> None:
        if replica.call(GetMachines()).peers != peer_list:
            raise NotYetError("this replica is still loading the new peer list")

    deadline.wait_for(require_loaded)


def first_of_each_chain[T](by_key: Mapping[KeyId, T]) -> dict[ChainId, T]:
    """Return the value for each chain's first key, because a command shows only one line for a chain."""
    by_chain: dict[ChainId, T] = {}
    for key_id, value in by_key.items():
        by_chain.setdefault(chain_of(key_id), value)
    return by_chain
