"""Establish which of the validator's keys the relay's node is using, without trusting any single replica.

The relay does not store the key, so unless it inherits the node's connection, it knows only the configured key,
which may have been rotated long ago. A key becomes the node's key in one of these ways:

- The node names it in a vote. An address is the hash of the key, so any replica may supply the key itself.
- A majority of the replicas report it.
- It is the node's key already, and either the node is voting with it or no connected replica reports another.
- The replicas do not agree in time, and it is the previous key or, failing that, the configured one.
"""

from collections.abc import Collection

from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.privval.messages import PubKeyRequest, Request

KeyReports = dict[bytes, set[str]]
"""The replicas that have reported each key in response to one request, by key address."""


class NodeKey:
    """The key against which the relay verifies signatures."""

    def __init__(self, configured: ValidatorKey, majority: int) -> None:
        self.latest = configured
        """The key that the node was last known to use, or else the configured one."""
        self.address = b""
        """The address of that key, or empty until the node is known to have used one."""
        self.majority = majority
        """How many replicas make a majority of those that the relay lists."""
        self._by_address = {configured.address: configured}
        self._is_confirmed_on_connection = False

    @property
    def current(self) -> ValidatorKey | None:
        """The key that the node is known to be using on its present connection."""
        return self.latest if self._is_confirmed_on_connection else None

    @property
    def was_used(self) -> bool:
        """Whether the node is known to have used `latest`, on its present connection or an earlier one."""
        return bool(self.address)

    def node_disconnected(self) -> None:
        """Record that the node has disconnected. Another signer may give it a different key before it returns."""
        self._is_confirmed_on_connection = False

    def recognize(self, named_address: bytes | None) -> bool:
        """Switch to the key that a request names, and return True if the node's key is now known.

        If the request names none, the key is known only if the node has already used one on its present connection.
        """
        if named_address is None:
            return self._is_confirmed_on_connection
        key = self._by_address.get(named_address)
        if key is None:
            return False
        self.use(key)
        return True

    def accept(
        self,
        key: ValidatorKey,
        request: PubKeyRequest,
        reports: KeyReports,
        connected: Collection[str],
        *,
        is_voting: bool,
    ) -> bool:
        """Switch to a key that a replica has just reported, or return False if that needs more evidence."""
        reporters = reports[key.address]
        if _asks_for_named_key(request):
            # An address is the hash of its key, so one replica's word is enough if they match.
            needs_no_majority = key.address == request.validator
        else:
            # An unchanged key needs no majority either, provided that the node is voting with it or that all connected
            # replicas report it. Waiting for absent replicas at every height would stop a lagging node from catching
            # up.
            is_in_use = self._is_confirmed_on_connection and is_voting
            is_unanimous = reporters.issuperset(connected)
            needs_no_majority = key.address == self.address and (is_in_use or is_unanimous)
        is_accepted = needs_no_majority or len(reporters) >= self.majority
        if is_accepted:
            self.use(key)
        return is_accepted

    def keep(self, request: Request, reports: KeyReports) -> bool:
        """Stay with the latest key after a timeout, or return False if nothing suggests that the node is using it."""
        if _asks_for_named_key(request):
            return False
        is_plausible = self.was_used or self.latest.address in reports
        if is_plausible:
            self.use(self.latest)
        return is_plausible

    def use(self, key: ValidatorKey) -> None:
        self.latest = key
        self.address = key.address
        self._is_confirmed_on_connection = True
        self._by_address[self.address] = key


def _asks_for_named_key(request: Request) -> bool:
    """Return True if this is a request for the key that a vote names, which the relay does not know yet."""
    return isinstance(request, PubKeyRequest) and not request.unvoted
