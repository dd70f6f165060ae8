"""The types and interfaces for routing a sign request to the leader."""

from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from cmkms.core.votes.hrs import HRS
from cmkms.problems import Problem
from cmkms.signing.messages import Forward, Forwarded


class LocalLeader(Struct, frozen=True):
    """This replica is the leader."""


class ViaPeer(Struct, frozen=True):
    """The leader of `term` is reached through `member`, which is either the leader itself or a third replica."""

    member: str
    leader: str
    term: int


class NoLeader(Struct, frozen=True):
    """No leader is known or reachable. `cut_off` is True if this replica is out of contact with a majority."""

    why: Problem
    cut_off: bool


Route = LocalLeader | ViaPeer | NoLeader


class Routes(Protocol):
    """Finds the current route to the leader."""

    def route(self) -> Route:
        """Return the route to the leader."""

    def reaches(self, member: str) -> bool:
        """Return True if this replica is connected to `member`."""

    def detour(self, route: ViaPeer) -> ViaPeer | None:
        """Return a route to the same leader through a third replica, or None."""


class PeerSender(Protocol):
    """Sends messages to other replicas."""

    def __call__(self, member: str, message: Forward | Forwarded, /) -> bool:
        """Send a message, or return False if there is no connection. Any response arrives later."""


class Routing(Struct, frozen=True):
    """The collaborators that forwarding needs."""

    routes: Routes
    send: PeerSender
    verify: Callable[[bytes, bytes], bool]
    """Checks a signature by the key, given the sign-bytes and the signature."""
    others_would_reject: Callable[[HRS, bytes, str], bool]
    """Returns whether most guards would reject a vote, judging by their reports and the leader's refusal."""
