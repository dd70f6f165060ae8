"""The routes of a sign request to the leader. Pure values and protocols."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from cmkms.core.votes.hrs import HRS
from cmkms.problems import Problem
from cmkms.signing.messages import Forward, Forwarded


class LocalLeader(Struct, frozen=True):
    """This replica leads."""


class ViaPeer(Struct, frozen=True):
    """The leader in `term` is reached through `member`: itself, or a third replica."""

    member: str
    leader: str
    term: int


class NoLeader(Struct, frozen=True):
    """No leader is known or reachable. `cut_off`: this replica hears no majority."""

    why: Problem
    cut_off: bool


Route = LocalLeader | ViaPeer | NoLeader


class Routes(Protocol):
    """Finds the current route."""

    def route(self) -> Route:
        """Return the route to the leader."""

    def reaches(self, member: str) -> bool:
        """Return whether this replica is connected."""

    def detour(self, route: ViaPeer) -> ViaPeer | None:
        """Return a route to the same leader through a third replica, or None."""


class Link(Protocol):
    """Sends to another replica."""

    def __call__(self, member: str, message: Forward | Forwarded, /) -> bool:
        """Send a message, whose answer arrives later. Returns False without a connection."""


class Routing(Struct, frozen=True):
    """What forwarding needs. `verify(sign_bytes, signature)`: checks a signature by the key.

    `others_would_reject`: whether most guards would reject a vote, by their reports and the leader's refusal.
    """

    routes: Routes
    link: Link
    verify: Callable[[bytes, bytes], bool]
    others_would_reject: Callable[[HRS, bytes, str], bool]
