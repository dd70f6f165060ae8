"""Keep the publications the same on all key servers, however long one was offline and whenever it joined.

Each server regularly compares digests with every other, and fetches the logs that differ (anti-entropy). Nothing
depends on what was sent before. `published.py` decides which parts of a fetched log count.

A server that has just started may have missed a revocation, so it holds applications' requests until it has compared
with every other server. A threshold would not do, because those may have been offline or restored too.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from http import HTTPStatus
from typing import Final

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
from cmkms.secrets.http_client import HttpAnswer, fetch
from cmkms.secrets.inventory import MAX_INVENTORY_BYTES, Inventory, InventoryRequest, SealedInventory
from cmkms.secrets.publications import PublicationLog, ReleaseHistory, history_path, latest_number
from cmkms.secrets.server.published import PublishedReleases, versions_in_effect

_ROUND_SECONDS: Final = 1.0
_REQUEST_SECONDS: Final = 10.0
_START_SECONDS: Final = 10.0
"""How long a starting server waits for the others. Clients wait for 30 s, so one offline server fails no request."""
_GRACE_SECONDS: Final = 5.0
"""How long this server may be behind before that is a problem. It covers a few rounds."""


class _EarlierReleaseError(PeerError):
    """The key server runs an earlier release, which does not fetch publications."""


class CatchUp:
    """Fetches the publications that this key server lacks."""

    def __init__(
        self,
        me: str,
        key: SigningKey,
        published: PublishedReleases,
        can_vouch: Callable[[AbstractSet[str]], bool],
        http: httpx.AsyncClient,
        log: Log,
    ) -> None:
        self._me = me
        self._key = key
        self._published = published
        self._can_vouch = can_vouch
        self._http = http
        self._log = log
        self._peer_logs: dict[Operator, Mapping[str, PublicationLog]] = {}
        """The logs of each key server that responded to its last request, by application."""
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
                peers = self._peers_to_compare(service)
                # Start a comparison with each peer, unless its previous one is still running.
                running = {peer: task for peer, task in running.items() if not task.done()}
                for peer in peers - set(running):
                    running[peer] = tasks.create_task(self._sync_with(peer, service))
                if running:
                    await asyncio.wait(running.values(), timeout=_ROUND_SECONDS)
                self._peer_logs = {peer: logs for peer, logs in self._peer_logs.items() if peer in peers}
                self._merge_peer_logs(current_service())
                ever_compared |= self._peer_logs.keys()
                if service.operators and peers <= ever_compared:  # Without operators, the registry has yet to respond.
                    self.ready.set()
                elif time.monotonic() > startup_deadline and not self.ready.is_set():
                    silent = ", ".join(sorted(peer.id for peer in peers - ever_compared))
                    self._log.warning("serving without having caught up with every key server", key_servers=silent)
                    self.ready.set()
                await asyncio.sleep(next_round - time.monotonic())

    def _peers_to_compare(self, service: Service) -> set[Operator]:
        if not service.developers:  # Only developers can publish, so there is nothing to compare.
            return set()
        return {peer for peer in service.operators.values() if peer.id != self._me}

    def differing(self) -> set[str]:
        """Return the key servers that give applications other published releases than this one does."""
        local = versions_in_effect(self._published.logs)
        return {peer.id for peer, logs in self._peer_logs.items() if versions_in_effect(logs) != local}

    def _merge_peer_logs(self, service: Service) -> None:
        """Store what the peers' logs add to ours, and report a problem if we stay behind them."""
        reasons_by_app = dict[str, str]()
        now = time.monotonic()
        stored = self._published.logs
        for app in service.developers:
            logs_by_peer = {peer.id: logs[app] for peer, logs in self._peer_logs.items() if app in logs}
            if all(log is stored.get(app) for log in logs_by_peer.values()):
                continue  # `_fetch_logs` reuses the stored object if the digests match.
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
            if len(newer_logs) >= min(2, len(self._peer_logs)):
                reasons_by_app[app] = reason
        self._update_trouble(reasons_by_app, now)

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
        """Fetch a peer's logs or, if its release cannot exchange them, send it the publications that it lacks."""
        try:
            try:
                self._peer_logs[peer] = await self._fetch_logs(peer, service)
            except _EarlierReleaseError:
                self._peer_logs.pop(peer, None)
                await self._push_publications(peer, service)
        except (CmkmsError, ValueError) as error:
            self._peer_logs.pop(peer, None)
            self._log.debug("cannot compare publications", operator=peer.id, reason=str(error))

    async def _fetch_logs(self, peer: Operator, service: Service) -> dict[str, PublicationLog]:
        """Return a peer's logs by application, fetching only those whose digest we have not seen."""
        inventory = await self._request_inventory(peer, app_id="")  # An empty ID asks for the digests of all logs.
        digests = inventory.digests
        previous = self._peer_logs.get(peer, {})
        known_by_digest = {log.digest: log for log in (*previous.values(), *self._published.logs.values())}
        logs = dict[str, PublicationLog]()
        for app in digests.keys() & service.developers.keys():
            log = known_by_digest.get(digests[app]) or await self._fetch_log(peer, app)
            if log:
                logs[app] = log
        return logs

    async def _fetch_log(self, peer: Operator, app_id: str) -> PublicationLog | None:
        inventory = await self._request_inventory(peer, app_id)
        return inventory.log or inventory.revoked

    async def _request_inventory(self, peer: Operator, app_id: str) -> Inventory:
        request = InventoryRequest.create(app_id, self._key)
        answer = await self._request("POST", f"{peer.url}/publications", request)
        if answer.status == HTTPStatus.NOT_FOUND:
            raise _EarlierReleaseError
        if not answer.is_signed_by(peer.public_key, request.nonce):
            raise PeerError(f"the response is not signed with the configured key (HTTP status {answer.status})")
        return read_json_as(answer.body, SealedInventory).open(self._key)

    async def _push_publications(self, peer: Operator, service: Service) -> None:
        """Publish to a key server from an earlier release whatever it lacks, since it cannot fetch that itself."""
        for app, log in self._published.logs.items():
            if log.revocation or app not in service.developers:
                continue
            response = await self._request("GET", peer.url + history_path(app))
            history = read_json_as(response.body, ReleaseHistory)
            latest = latest_number(history.changes)
            for publication in log.signers:
                if publication.number > latest and publication.is_signed_by(service.developers[app]):
                    await self._request("POST", f"{peer.url}/releases", publication)

    async def _request(self, method: str, url: str, body: object = None) -> HttpAnswer:
        content = None if body is None else msgspec.json.encode(body)
        return await fetch(
            self._http, method, url, max_bytes=MAX_INVENTORY_BYTES, seconds=_REQUEST_SECONDS, content=content
        )
