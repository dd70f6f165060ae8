"""A client for a Vault or OpenBao cluster, in which only the active server's refusal is conclusive.

A standby may answer from its own copy of the storage, which can lack a new secret ID, role, token, policy or key. We
look for the active server only among the configured addresses, and ignore the address that a standby reports for it.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

from cmkms.core.errors import CmkmsError, RefusedError, UnavailableError
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.rejections import Standby
from cmkms.keys.stores.store import MissingKeyError
from cmkms.keys.stores.store_client import Reply, StoreClient

MAY_LAG: Final = "The active server was not found in addr, so the response may be from a lagging standby"
_PROBE_SECONDS: Final = 1.0
"""The timeout for querying a server's role. Several silent servers must fit into the deadline for one login."""
_PROBES: Final = 3
"""How many times in a row an address must report that it is active, because a load balancer may rotate its servers."""


class VaultClient(StoreClient):
    """Repeats a request at the active server if another one refuses it."""

    def call(
        self,
        method: str,
        path: str,
        *,
        headers: Mapping[str, str],
        query: Mapping[str, str] | None = None,
        body: Any = None,
        timeout: float | None = None,
    ) -> tuple[int, dict[str, Any]]:
        """Make a request, and repeat it at the active server if a standby returns an error."""

        def send(urls: Sequence[str]) -> Reply:
            return self.call_at(urls, method, path, headers=headers, query=query, body=body, timeout=timeout)

        reply = send(self.urls)
        self.prefer(reply.url)
        if reply.status >= HTTPStatus.BAD_REQUEST and len(self.urls) > 1:
            active_url = self._find_active()
            if active_url is not None and active_url != reply.url:
                reply = send([active_url])
                self.prefer(reply.url)
        return reply.status, reply.answer

    def _find_active(self) -> str | None:
        """Return the active server's address, or None if it is not among those that respond."""
        url, standby = next(iter(rank_servers(self).items()))  # The active server, if found, is ranked first.
        return url if standby is None else None

    def missing_key(self, reason: str) -> CmkmsError:
        """Return the error for a key that was not found.

        If only a standby could be asked, a replica gets a temporary error, because the standby may be lagging.
        """
        if CONNECTIONS.is_unattended and self._find_active() is None:
            # Unlike an outage, a refusal does not allow the fallback copy, in case the key was deleted on purpose.
            return RefusedError(f"{reason}. {MAY_LAG}")
        return MissingKeyError(reason)


def rank_servers(client: StoreClient) -> dict[str, Standby | None]:
    """Return all addresses in the order in which to try them, each with its `Standby`, or None if it is active.

    The active server comes first if it is found, then the standbys that responded, and then the rest.
    """
    ranked: dict[str, Standby | None] = {}
    for url in client.urls:
        with suppress(UnavailableError):
            standby = _probe(client, url)
            if standby is None:
                ranked = {url: None, **ranked}
                break
            ranked[url] = standby
    # An address that is silent or was not probed counts as a standby.
    return ranked | {url: Standby() for url in client.urls if url not in ranked}


def _probe(client: StoreClient, url: str) -> Standby | None:
    """Return the standby at `url`, or None if the server is active or not part of a cluster.

    A load balancer may rotate among servers, so an address counts as active only after several such responses in a row.
    """
    for _ in range(_PROBES):
        reply = client.call_at([url], "GET", "/sys/leader", headers={"X-Vault-Request": "true"}, timeout=_PROBE_SECONDS)
        if not reply.answer.get("ha_enabled"):
            break
        if not reply.answer.get("is_self"):
            position = reply.answer.get("raft_applied_index")
            return Standby(position if isinstance(position, int) and position > 0 else None)
    return None
