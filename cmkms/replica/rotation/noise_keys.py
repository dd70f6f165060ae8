"""Give every member the identity by which a chain's `noise://` nodes know the signer.

A node admits a single signer ID. It was derived from the key that the cluster had at the time, or an operator chose it,
so a host that joins later cannot work it out from the current key. The identity that a replica derives is therefore
only provisional. The replica asks the other members, and then settles on one for good:

1. If any member has a settled identity, it adopts that one.
2. If every member reports that it has none, it keeps its own, which they have all derived from the same key.

A settled identity is never replaced, so no peer can lock a working replica out of its node. It is sent only to members,
as authenticated by mTLS.
"""

from collections.abc import Callable, Iterable
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.cluster.peers.messages import NoiseKey
from cmkms.config.files import is_missing
from cmkms.core.errors import CmkmsError
from cmkms.core.votes.names import ChainId
from cmkms.keys.derived_identities import settle_noise_identity, settled_noise_identity
from cmkms.keys.identity import Identity
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.privval.noise import peer_id
from cmkms.replica.home.key_loading import noise_identity
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_left_out
from cmkms.replica.ports import Send
from cmkms.replica.rotation.validator_keys import ValidatorKeys

_NO_SEED: Final = b""
"""The seed in the response of a member that has no settled identity."""


def needs_noise_key(key: OpenKey) -> bool:
    """Return True if the key's chain has a `noise://` node, and this replica has not settled on an identity for it."""
    return key.config.has_noise_node and is_missing(key.files.home.noise_key_file(key.key_id))


class NoiseKeyExchange:
    """One replica's side of the exchange. `on_settled` is called with a chain whose identity may have changed."""

    def __init__(self, send: Send, log: Log, on_settled: Callable[[Iterable[ChainId]], None]) -> None:
        self._send = send
        self._log = log
        self._on_settled = on_settled
        self._responses: dict[ChainId, dict[bytes, bytes]] = {}
        """For each chain with an open request, the seeds received so far, by the sender's identity."""
        self._failures = RepeatFilter()

    def step(self, keys: ValidatorKeys) -> None:
        """Act on the responses to the last request, and ask again if they settle nothing. Call this once a second."""
        if keys.in_use.roster is None or is_left_out(keys.in_use):
            return  # Only members may exchange the identity.
        if self._settle_identity(keys):
            return
        self._responses[keys.chain] = {}
        for other in keys.member_peers:
            self._send(other.member, NoiseKey(keys.chain, is_request=True))

    def received(self, keys: ValidatorKeys, other: OtherReplica, message: NoiseKey) -> None:
        """Handle a member's request for our Noise seed, or its response to our own request."""
        if other not in keys.member_peers:
            return
        if message.is_request:
            self._respond(keys, other)
        elif (responses := self._responses.get(keys.chain)) is not None:
            responses[other.identity] = message.seed
            if self._have_all_responded(keys):
                self._settle_identity(keys)

    def _respond(self, keys: ValidatorKeys, other: OtherReplica) -> None:
        try:
            identity = settled_noise_identity(keys.in_use.files.home, keys.in_use.key_id)
        except CmkmsError as error:  # An unreadable identity must not be reported as none.
            self._log_failure(keys, error)
        else:
            self._send(other.member, NoiseKey(keys.chain, seed=_NO_SEED if identity is None else identity.seed))

    def _settle_identity(self, keys: ValidatorKeys) -> bool:
        """Store the identity that follows from the responses so far, and return True if there is one."""
        oldest_key = next(iter(keys.served.values()))
        try:
            members_seed = self._most_common_seed(keys)
            identity: Identity | None
            if members_seed:
                identity = Identity.from_seed(members_seed)
            elif self._have_all_responded(keys):  # No member has settled on an identity, so keep the one we derived.
                identity = noise_identity(oldest_key.config, oldest_key.files.home, oldest_key.consensus_key)
            else:
                return False
            if identity is None:
                return False
            self._responses.pop(keys.chain, None)
            settle_noise_identity(oldest_key.files.home, oldest_key.key_id, identity)
        except CmkmsError as error:
            self._log_failure(keys, error)
            return False
        if members_seed:
            self._log.info("adopted the members' Noise ID", chain=keys.chain, noise_id=peer_id(identity.public_key))
        self._on_settled([keys.chain])
        return True

    def _most_common_seed(self, keys: ValidatorKeys) -> bytes:
        """Return the seed that the most members sent, if any. A member that is serving a node breaks a tie.

        Members can disagree, because a host may have stored an identity that it derived itself.
        """
        responses = self._responses.get(keys.chain, {})
        senders = [other for other in keys.member_peers if responses.get(other.identity)]
        seeds = [responses[other.identity] for other in senders]
        seeds_in_use = {responses[other.identity] for other in senders if keys.chain in other.served}
        # In a tie, prefer a seed with which a peer is already serving a node.
        return max(seeds, key=lambda seed: (seeds.count(seed), seed in seeds_in_use), default=_NO_SEED)

    def _have_all_responded(self, keys: ValidatorKeys) -> bool:
        roster = keys.in_use.roster
        responses = self._responses.get(keys.chain, {})
        me = keys.in_use.files.member_id
        if roster is None:
            return False
        return all(member.identity in responses for member in roster.members if member.id != me)

    def _log_failure(self, keys: ValidatorKeys, error: CmkmsError) -> None:
        if self._failures.should_log(str(error), keys.in_use.guards.others.clock()):
            self._log.error("cannot read or store the Noise identity", chain=keys.chain, reason=str(error))
