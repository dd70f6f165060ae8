"""Forward sign requests to the leader, and relay them for replicas that cannot reach it directly.

Every returned signature is verified before the node receives it. A request can safely be sent more than once,
because the same bytes produce the same signature. This module performs no I/O; the connections are passed in.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec.structs import asdict, replace

from cmkms.common.reports import RejectedBecause
from cmkms.core.votes.names import KeyId
from cmkms.keys.state_file import SignState
from cmkms.monitoring.events import ForwardResult
from cmkms.privval.messages import SignVoteRequest, encode_request
from cmkms.signing.answers import Answer, Rejected, Signed, is_answer_to
from cmkms.signing.last_signature import Signatures
from cmkms.signing.messages import Forward, Forwarded, ForwardFromNode, NotLeader, node_id_of
from cmkms.signing.node_arbiter import NodeArbiter
from cmkms.signing.pending_votes import PendingRequest
from cmkms.signing.route_types import Routing, ViaPeer

SERVED_SECONDS: Final = 5.0
"""CometBFT's timeout for a signer's response."""
MAX_SERVED: Final = 64
"""Upper bound on concurrent requests from one replica, whose few nodes each send one request at a time."""
MAX_HOPS: Final = 2
"""The longest route: to a third replica, and from there to the leader."""

_FINAL: Final = frozenset(
    {
        RejectedBecause.CONFLICT,
        RejectedBecause.REGRESSION,
        RejectedBecause.BLOCKED,
        RejectedBecause.TIMESTAMP_DIFFERS,
        RejectedBecause.SPLIT,
        RejectedBecause.CEILING,
        RejectedBecause.OTHER_NODE,
    }
)
"""Rejections that stem from the guards or the lock. They reach the node only if this replica can corroborate them."""


class _RelayedRequest(NamedTuple):
    """The request with ID `rpc` from `replica`, which was relayed to `target`."""

    replica: str
    rpc: int
    target: str


class Forwarder:
    """Forwards one key's requests and handles the responses."""

    def __init__(
        self,
        key_id: KeyId,
        routing: Routing,
        signatures: Signatures,
        arbiter: NodeArbiter,
        first_rpc: int,
        on_result: Callable[[ForwardResult], None],
    ) -> None:
        """Create a forwarder. `first_rpc` is random, so that responses meant for an earlier process are ignored."""
        self._key_id = key_id
        self._routing = routing
        self._signatures = signatures
        self._arbiter = arbiter
        self._last_request_id = first_rpc
        self._sent: dict[int, tuple[PendingRequest, str]] = {}
        """The local requests that await a response, by request ID, each with the peer to which it was sent."""
        self._relayed: dict[int, _RelayedRequest] = {}
        self._on_result = on_result

    # --------------------------------------------------------------------------------------------------- local requests

    def send(self, pending: PendingRequest, route: ViaPeer) -> bool:
        """Send a request to the leader. Return False if the first hop is not connected."""
        self._last_request_id += 1
        hops = 1 if route.member == route.leader else MAX_HOPS
        request = encode_request(pending.request)
        budget_ms = round(SERVED_SECONDS * 1000)
        forward = Forward(self._last_request_id, self._key_id, route.leader, hops, budget_ms, request)
        if not self._transmit(route.member, forward, pending.node_id):
            return False
        pending.forward_ids.append(self._last_request_id)
        self._sent[self._last_request_id] = pending, route.member
        return True

    def _transmit(self, member: str, forward: Forward, node_id: str | None) -> bool:
        """Send a request, with the ID of its node if there is one."""
        if node_id:
            forward = ForwardFromNode(**asdict(forward), node_id=node_id)
        return self._routing.send(member, forward)

    def send_detour(self, pending: PendingRequest) -> None:
        """Also send the request through a third replica, because a half-open connection takes a while to detect."""
        route = pending.route
        if route is None or route.member != route.leader:
            return  # It has not been sent, or already goes through a third replica.
        detour = self._routing.routes.detour(route)
        if detour is not None:
            self.send(pending, detour)

    def is_on_current_route(self, pending: PendingRequest) -> bool:
        """Return True if the request was sent along the current route to the leader."""
        route = pending.route
        routes = self._routing.routes
        return route is not None and routes.route() == route and routes.reaches(route.member)

    def forget(self, pending: PendingRequest) -> None:
        """Stop waiting for responses to this request."""
        for rpc in pending.forward_ids:
            self._sent.pop(rpc, None)
        pending.forward_ids.clear()
        pending.route = None

    def mark_lost(self, pending: PendingRequest) -> None:
        """Record that a request got no valid response, so that it will be sent again."""
        if pending.route is not None:
            self._on_result("lost")
            self.forget(pending)

    def handle_response(self, member: str, forwarded: Forwarded) -> tuple[PendingRequest, Answer] | None:
        """Handle a response. If it completes a local request, return that request and its answer."""
        # If we only relayed the request, pass the response back to the replica that it came from.
        relayed = self._relayed.get(forwarded.rpc)
        if relayed is not None and relayed.target == member:
            del self._relayed[forwarded.rpc]
            self.reply(relayed.replica, relayed.rpc, forwarded.answer)
            return None

        pending, sent_to = self._sent.get(forwarded.rpc, (None, ""))
        if pending is None or sent_to != member:
            return None  # The request has ended, or was not sent to this peer.
        result, answer = self._evaluate_response(pending, forwarded.answer)
        self._on_result(result)
        if answer is not None:
            return pending, answer
        # There is no answer for the node, so the request stays pending.
        is_from_detour = pending.route is not None and member != pending.route.member
        if is_from_detour:
            # The detour failed, but the direct route may still work.
            pending.forward_ids.remove(forwarded.rpc)
            del self._sent[forwarded.rpc]
        else:
            self.forget(pending)
        return None

    def _evaluate_response(
        self, pending: PendingRequest, answer: Answer | NotLeader
    ) -> tuple[ForwardResult, Answer | None]:
        """Return the result for metrics and the answer for the node, if any."""
        match answer:
            case NotLeader():
                return "not_holder", None
            case Rejected(because=because):
                if self._is_corroborated(pending, because):
                    return "refused", answer
                return "lost", None
            case Signed() as signed:
                request = pending.request
                if isinstance(request, SignVoteRequest) and not signed.extension_signature:
                    # Accept a precommit without its extension, which the leader's key store may have rejected.
                    # `Signer.answered` then obtains the extension.
                    request = replace(request, skip_extension_signing=True)
                if not is_answer_to(request, pending.sign_bytes, signed, self._routing.verify):
                    return "lost", None
                # A replayed signature may be from an earlier roster, so we leave it to the replicated state, which
                # records the roster.
                if not signed.replayed:
                    roster_number = self._signatures.roster_number
                    self._signatures.learn(SignState(pending.hrs, signed.sign_bytes, signed.signature, roster_number))
                return "signed", signed

    def _is_corroborated(self, pending: PendingRequest, because: RejectedBecause) -> bool:
        """Return True if we have our own reason to believe the leader's refusal, so that it may reach the node.

        A node treats an error as final. It must not get one that a faulty leader has made up, or one that stems from a
        problem between the replicas.
        """
        if pending.route is None or because not in _FINAL:
            return False
        if because is RejectedBecause.OTHER_NODE and self._arbiter.could_refuse(pending):
            return True
        if because is RejectedBecause.CEILING and self._arbiter.is_above_ceiling(pending):
            return True
        return self._routing.others_would_reject(pending.hrs, pending.sign_bytes, pending.route.leader)

    # ----------------------------------------------------------------------------------------------- for other replicas

    @property
    def relayed_count(self) -> int:
        """The number of relayed requests that are awaiting a response."""
        return len(self._relayed)

    def relay(self, member: str, forward: Forward) -> bool:
        """Relay a request to the leader for a replica that cannot reach it. Return False if that is not possible."""
        if forward.hops <= 1 or not self._routing.routes.reaches(forward.target):
            return False
        self._last_request_id += 1
        last_hop = Forward(
            self._last_request_id,
            forward.key_id,
            forward.target,
            hops=1,
            budget_ms=forward.budget_ms,
            request=forward.request,
        )
        if not self._transmit(forward.target, last_hop, node_id_of(forward)):
            return False
        # Limit what we track for one replica, by forgetting its oldest request.
        ids_from_member = [rpc for rpc, relayed in self._relayed.items() if relayed.replica == member]
        if len(ids_from_member) >= MAX_SERVED:
            del self._relayed[ids_from_member[0]]
        self._relayed[self._last_request_id] = _RelayedRequest(member, forward.rpc, forward.target)
        return True

    def reply(self, member: str, rpc: int, answer: Answer | NotLeader) -> None:
        """Send a response to another replica."""
        self._routing.send(member, Forwarded(rpc, self._key_id, answer))

    def peer_down(self, member: str) -> None:
        """Drop the relayed requests to and from a disconnected replica."""
        for rpc, relayed in tuple(self._relayed.items()):
            if member in {relayed.replica, relayed.target}:
                del self._relayed[rpc]
                self.reply(relayed.replica, relayed.rpc, NotLeader(leader="", term=0))
