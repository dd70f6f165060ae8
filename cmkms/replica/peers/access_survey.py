"""Ask the peers about their access to a chain's nodes and blocks, on behalf of a command that changes the membership.

The regular reports do not tell: a replica that is waiting to join dials no node, and none says where its blocks come
from. The answers only decide whether a command goes ahead, so a lying peer gains nothing that it could not get by
failing after the change.
"""

from collections.abc import Callable, Iterable
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.cluster.peers.messages import AccessQuery, AccessReport
from cmkms.common.access import ChainAccess
from cmkms.core.votes.names import ChainId
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_left_out
from cmkms.replica.ports import NodeView, Send

_CURRENT_SECONDS: Final = 3.0
"""How long an answer counts. A command asks again within two seconds."""
_ANSWER_SECONDS: Final = 2.0
"""How long a peer can keep sending other messages without an answer, before it counts as an older release."""


class AccessSurvey:
    """Sends and answers the queries. `keys_of` returns the open keys of a chain."""

    def __init__(
        self, keys_of: Callable[[ChainId], Iterable[OpenKey]], others: OtherReplicas, nodes: NodeView, send: Send
    ) -> None:
        self._keys_of = keys_of
        self._others = others
        self._nodes = nodes
        self._send = send

    def poll(self, chain_id: ChainId, voted_height: int) -> dict[str, ChainAccess]:
        """Ask every peer again, and return the current answers by replica, including the local one."""
        now = self._others.clock()
        query = AccessQuery(chain_id, voted_height)
        answers = {self._others.me: self._answer(query)}
        for other in self._others:
            self._send(other.member, query)
            other.first_access_query_at = min(other.first_access_query_at, now)
            if chain_id in other.access:
                answered_at, access = other.access[chain_id]
                if now - answered_at <= _CURRENT_SECONDS:
                    answers[other.member] = access
        return answers

    @property
    def older_peers(self) -> list[str]:
        """The connected peers that ignore the query."""
        unanswered = (other for other in self._others if not other.access)
        return [other.member for other in unanswered if other.heard > other.first_access_query_at + _ANSWER_SECONDS]

    def received(self, other: OtherReplica, message: AccessQuery | AccessReport) -> None:
        match message:
            case AccessQuery():
                self._send(other.member, AccessReport(self._answer(message)))
            case AccessReport(access=access) if any(self._keys_of(access.chain_id)):
                other.access[access.chain_id] = self._others.clock(), access
            case _:
                pass  # We have not asked about that chain.

    def _answer(self, query: AccessQuery) -> ChainAccess:
        # A member that does not dial a node has its reasons, such as leaving the node to another signer.
        is_outsider = all(is_left_out(key) for key in self._keys_of(query.chain_id))
        return self._nodes.access(query.chain_id, query.voted_height, may_probe=is_outsider)
