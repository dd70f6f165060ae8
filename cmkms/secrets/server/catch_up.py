"""Keep the publications the same on all key servers, however long one was offline and whenever it joined.

Each server regularly compares digests with every other, and fetches the logs that differ (anti-entropy). Nothing
depends on what was sent before. `published.py` decides which parts of a fetched log count.

This includes the applications that have left the configuration file. Their revocations and pinned developer keys decide
what is served if they return, and would otherwise be lost with the last host that saw them leave. A server that never
knew an application has no key to verify anything with, so it needs the word of enough servers to read every secret.

A server that has just started may have missed a revocation, so it holds applications' requests until it has compared
with every other server. A threshold would not do, because those may have been offline or restored too.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

import httpx
import msgspec
from nacl.signing import SigningKey

from cmkms.core.errors import CmkmsError, DiskError, PeerError
from cmkms.core.json_text import read_json_as
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems import Problem
from cmkms.problems.key_server import PublicationsMissing
from cmkms.secrets.config import Operator, Service
from cmkms.secrets.developers import Developers
from cmkms.secrets.http_client import fetch
from cmkms.secrets.inventory import MAX_INVENTORY_BYTES, Inventory, InventoryRequest, SealedInventory
from cmkms.secrets.publications import PublicationLog, latest_number
from cmkms.secrets.server.published import PublishedReleases, servers_by_item, versions_in_effect

_ROUND_SECONDS: Final = 1.0
_REQUEST_SECONDS: Final = 10.0
_START_SECONDS: Final = 10.0
"""How long a starting server waits for the others. Clients wait for 30 s, so one offline server fails no request."""
_GRACE_SECONDS: Final = 5.0
"""How long this server may be behind before that is a problem. It covers a few rounds."""


class _PeerState(NamedTuple):
    """What another key server has stored: its inventory of all applications, and the logs that we have fetched."""

    inventory: Inventory
    logs: Mapping[str, PublicationLog]


class CatchUp:
    """Fetches the publications, revocations and pinned developer keys that this key server lacks."""

    def __init__(
        self,
        me: str,
        key: SigningKey,
        published: PublishedReleases,
        developers: Developers,
        can_vouch: Callable[[AbstractSet[str]], bool],
        http: httpx.AsyncClient,
        log: Log,
    ) -> None:
        self._me = me
        self._key = key
        self._published = published
        self._developers = developers
        self._can_vouch = can_vouch
        self._http = http
        self._log = log
        self._peers: dict[Operator, _PeerState] = {}
        """The state of each key server that responded to its last request."""
        self._up_to_date_at = time.monotonic()
        self._repeats = RepeatFilter()
        self.trouble: Problem | None = None
        self.ready = asyncio.Event()
        """Set once this server has caught up with all the others, or has stopped waiting for them."""

    async def run(self, current_service: Callable[[], Service]) -> None:
        """Compare and fetch until canceled. A key server that hangs does not delay the others."""
        running = dict[Operator, asyncio.Task[None]]()
        ever_compared = set[Operator]()
        startup_deadline = time.monotonic() + _START_SECONDS
        async with asyncio.TaskGroup() as tasks:
            while True:
                service = current_service()
                next_round = time.monotonic() + _ROUND_SECONDS
                peers = {peer for peer in service.operators.values() if peer.id != self._me}
                if service.operators and not service.developers:  # No publication can be served, so none is outdated.
                    self.ready.set()
                # Start a comparison with each peer, unless its previous one is still running.
                running = {peer: task for peer, task in running.items() if not task.done()}
                for peer in peers - set(running):
                    running[peer] = tasks.create_task(self._sync_with(peer, service))
                if running:
                    await asyncio.wait(running.values(), timeout=_ROUND_SECONDS)
                self._peers = {peer: state for peer, state in self._peers.items() if peer in peers}
                self._merge_peer_logs(current_service())
                self._copy_records(current_service())
                ever_compared |= self._peers.keys()
                if service.operators and peers <= ever_compared:  # Without operators, the registry has yet to respond.
                    self.ready.set()
                elif time.monotonic() > startup_deadline and not self.ready.is_set():
                    silent = ", ".join(sorted(peer.id for peer in peers - ever_compared))
                    self._log.warning("serving without having caught up with every key server", key_servers=silent)
                    self.ready.set()
                await asyncio.sleep(next_round - time.monotonic())

    def differing(self) -> set[str]:
        """Return the key servers that give applications other published releases than this one does."""
        local = versions_in_effect(self._published.logs)
        return {peer.id for peer, state in self._peers.items() if versions_in_effect(state.logs) != local}

    def _vouched_for[T](self, items: Callable[[_PeerState], Iterable[T]]) -> set[T]:
        """Return the items that so many peers have that we may take their word."""
        states = {peer.id: state for peer, state in self._peers.items()}
        return {item for item, holders in servers_by_item(states, items).items() if self._can_vouch(holders)}

    def _apps_to_compare(self, service: Service) -> set[str]:
        """Return the applications whose logs we fetch. One peer alone cannot add any, or it could fill memory."""
        known_to_peers = self._vouched_for(lambda state: state.inventory.digests)
        return {*service.developers, *service.pinned_developers, *known_to_peers}

    def _merge_peer_logs(self, service: Service) -> None:
        """Store what the peers' logs add to ours, and report a problem if we stay behind them."""
        reasons_by_app = dict[str, str]()
        now = time.monotonic()
        stored = self._published.logs
        for app in self._apps_to_compare(service):
            logs_by_peer = {peer.id: state.logs[app] for peer, state in self._peers.items() if app in state.logs}
            if all(log is stored.get(app) for log in logs_by_peer.values()):
                continue  # `_fetch_state` reuses the stored object if the digests match.
            reason = (
                "they are not signed by the developer key that this server accepts, or conflict with other releases"
            )
            try:
                if self._published.merge(app, logs_by_peer, service, self._can_vouch):
                    self._log.info("fetched newer releases from the other key servers", app=app)
            except DiskError as error:
                reason = str(error)
            latest = latest_number(self._published.changes(app))
            # We count as behind only if two peers are ahead, or the only one that responds, so that one faulty server
            # cannot raise the alarm on all the others.
            newer_logs = [log for log in logs_by_peer.values() if log.newest.number > latest and not log.revocation]
            if app in service.developers and len(newer_logs) >= min(2, len(self._peers)):
                reasons_by_app[app] = reason
        self._update_trouble(reasons_by_app, now)

    def _copy_records(self, service: Service) -> None:
        """Store what has no signature: the peers' pinned keys, and which superseded publications they had revoked."""
        pins = self._vouched_for(lambda state: (state.inventory.pinned or {}).items())
        missing_pins = {app: key for app, key in pins if not service.pinned_key(app)}
        try:
            if missing_pins:
                self._developers.adopt(missing_pins)  # This takes effect when the server notices the changed file.
            for app, number in self._vouched_for(_revoked_publications):
                self._published.mark_revoked(app, number)
        except CmkmsError as error:
            if self._repeats.should_log(str(error), time.monotonic()):
                self._log.error("cannot store the releases that other key servers have", reason=str(error))

    def _update_trouble(self, reasons_by_app: Mapping[str, str], now: float) -> None:
        """Report the applications whose newer releases we could not store, once that has lasted a few rounds."""
        if not reasons_by_app:
            self._up_to_date_at = now
            self.trouble = None
        elif now > self._up_to_date_at + _GRACE_SECONDS:
            self.trouble = PublicationsMissing()
            if self._repeats.should_log(tuple(reasons_by_app), now):
                for app, reason in reasons_by_app.items():
                    self._log.error("cannot store the releases that other key servers have", app=app, reason=reason)

    async def _sync_with(self, peer: Operator, service: Service) -> None:
        try:
            self._peers[peer] = await self._fetch_state(peer, service)
        except (CmkmsError, ValueError) as error:
            self._peers.pop(peer, None)
            self._log.debug("cannot compare publications", operator=peer.id, reason=str(error))

    async def _fetch_state(self, peer: Operator, service: Service) -> _PeerState:
        """Return what a peer has stored, fetching only the logs whose digest we have not seen."""
        inventory = await self._request_inventory(peer, app_id="")  # An empty ID asks for the digests of all logs.
        digests = inventory.digests
        previous = self._peers[peer].logs if peer in self._peers else {}
        known_by_digest = {log.digest: log for log in (*previous.values(), *self._published.logs.values())}
        logs = dict[str, PublicationLog]()
        for app in digests.keys() & self._apps_to_compare(service):
            log = known_by_digest.get(digests[app]) or (await self._request_inventory(peer, app)).stored
            if log:
                logs[app] = log
        return _PeerState(inventory, logs)

    async def _request_inventory(self, peer: Operator, app_id: str) -> Inventory:
        request = InventoryRequest.create(app_id, self._key)
        url = f"{peer.url}/publications"
        content = msgspec.json.encode(request)
        answer = await fetch(
            self._http, "POST", url, max_bytes=MAX_INVENTORY_BYTES, seconds=_REQUEST_SECONDS, content=content
        )
        if not answer.is_signed_by(peer.public_key, request.nonce):
            raise PeerError(f"the response is not signed with the configured key (HTTP status {answer.status})")
        return read_json_as(answer.body, SealedInventory).open(self._key)


def _revoked_publications(state: _PeerState) -> list[tuple[str, int]]:
    """Return the application and the number of each publication that a peer has revoked."""
    return [(app, number) for app, numbers in state.inventory.revoked_numbers.items() for number in numbers]
