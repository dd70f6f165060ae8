"""Read-only diagnostics that explain why the key servers are not serving applications."""

import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.times import duration
from cmkms.monitoring.verdict import Severity
from cmkms.problems.key_server import CatchingUp
from cmkms.secrets.answers import ServerStatus, needed_answers
from cmkms.secrets.backup import REFUSALS, Backup
from cmkms.secrets.client import KMSClient
from cmkms.secrets.config import Service
from cmkms.secrets.differences import Edit, changes
from cmkms.secrets.http_client import new_http
from cmkms.secrets.server.token_keys import TokenKeys
from cmkms.signing.shares.shamir import usual_threshold

_CLOCK_SECONDS: Final = 30
"""Clock skew at which we report a problem. Tokens tolerate one minute, and signed requests five."""
_MISSED_RENEWALS: Final = 3
"""The number of missed resharings that triggers a warning. A server restart can cause a single miss."""
_SETTLE_SECONDS: Final = 4.0
"""How long healthy servers can differ, while they switch to new shares or fetch a publication."""


def diagnose_file(service: Service, path: Path) -> Iterator[Finding]:
    """Summarize the configuration file, and report dangerous settings."""
    yield Finding(
        Severity.GOOD, str(path), f"key servers: {len(service.operators)}, applications: {len(service.developers)}"
    )
    if len(service.operators) == usual_threshold(len(service.operators)):
        yield Finding(Severity.WARNING, str(path), "no fault tolerance; list at least three key servers")
    if service.declines_recovery:
        yield Finding(Severity.WARNING, "backup", '`recovery` is "none", so losing too many disks loses every secret')
    elif len(service.operators) == 1:
        yield Finding(
            Severity.WARNING, "backup", "losing the only disk loses every secret, because recovery needs a survivor"
        )


def diagnose_changes(old: Service, new: Service, path: Path) -> Iterator[Finding]:
    """Report the changes in a new configuration, as warnings if they replace or remove a developer's key."""
    for change in changes(old, new):
        drops_developer_key = change.is_developer_key and change.edit is not Edit.ADDED
        yield Finding(Severity.WARNING if drops_developer_key else Severity.GOOD, f"differs from {path}", str(change))


async def diagnose_issuer(service: Service, ca_file: Path | None) -> Finding | None:
    if service.tokens is None:
        return None
    async with new_http(ca_file) as http:
        try:
            await TokenKeys(http).refresh(service.tokens)
        except CmkmsError as error:
            return Finding(
                Severity.ERROR, "tokens", f"{error}; check jwks in [jwt], and that this host can connect to it"
            )
    return Finding(Severity.GOOD, "tokens", f"the keys for {service.tokens.issuer} are readable")


def settled_statuses(client: KMSClient) -> Mapping[str, ServerStatus | str]:
    """Return each key server's status, after giving servers that differ a moment to converge."""
    deadline = time.monotonic() + _SETTLE_SECONDS
    while True:
        reported = client.get_status()
        if not _is_settling(reported) or time.monotonic() >= deadline:
            return reported
        time.sleep(0.5)


def _is_settling(reported: Mapping[str, ServerStatus | str]) -> bool:
    statuses = (status for status in reported.values() if isinstance(status, ServerStatus))
    is_starting = any(status.catching_up or status.refuses_tokens for status in statuses)
    return is_starting or bool(find_outliers(reported)) or awaits_copies(reported)


def awaits_copies(reported: Mapping[str, ServerStatus | str]) -> bool:
    """Return True if a key server lacks recovery copies, which follow within a second or two of its first share."""
    return bool(_holders_with_backup(reported, Backup.TOO_FEW_COPIES))


def diagnose_backup(reported: Mapping[str, ServerStatus | str]) -> Iterator[Finding]:
    """Report the key servers that lack a backup, as errors if too few others are left to accept a publication."""
    servers_by_state = {state: _holders_with_backup(reported, state) for state in REFUSALS}
    refusing = sum(map(len, servers_by_state.values()))
    blocks_publishing = len(reported) - refusing < usual_threshold(len(reported))
    for state, servers in servers_by_state.items():
        if servers:
            about = f"backup (key server {', '.join(servers)})"
            yield Finding(Severity.ERROR if blocks_publishing else Severity.WARNING, about, str(REFUSALS[state]))


def _holders_with_backup(reported: Mapping[str, ServerStatus | str], state: str) -> list[str]:
    """Return the key servers that have a share, and whose backup is in this state."""
    statuses = [status for status in reported.values() if isinstance(status, ServerStatus)]
    return [status.operator for status in statuses if status.epoch and status.backup == state]


def find_outliers(reported: Mapping[str, ServerStatus | str]) -> dict[str, str]:
    """Return the key servers whose share or published releases differ from most others', each with an explanation.

    The result is keyed by URL. Servers that have no share are not compared.
    """
    holders = {url: status for url, status in reported.items() if isinstance(status, ServerStatus) and status.epoch}
    epoch_counts = Counter(status.epoch for status in holders.values())
    digest_counts = Counter(status.published for status in holders.values() if status.published)
    # If two epochs are equally common, the newer one wins.
    commonest_epoch = max(epoch_counts, key=lambda epoch: (epoch_counts[epoch], epoch), default=None)
    commonest_digest = max(digest_counts, key=lambda digest: digest_counts[digest], default=None)
    outliers = dict[str, str]()
    for url, status in holders.items():
        if status.epoch != commonest_epoch:
            outliers[url] = "its share is from a different renewal than the others'; check that all servers are online"
        elif status.published and status.published != commonest_digest:
            outliers[url] = (
                "its published releases differ from the others'; check its log, its connection to the others and "
                "[developers] in its file, then have the developer publish again"
            )
    return outliers


def diagnose_servers(
    reported: Mapping[str, ServerStatus | str], service: Service, unserved: Collection[str] = ()
) -> Iterator[Finding]:
    """Diagnose each key server, and say whether applications, other than the `unserved`, get their secrets."""
    outliers = find_outliers(reported)
    for url, status in reported.items():
        yield _diagnose_server(url, status, service, outliers.get(url))
    with_other_file = find_other_files(reported, service)
    if with_other_file:
        names = ", ".join(with_other_file)
        text = (
            f"the configuration in effect on key server {names} differs from this file; copy the same file "
            "to all servers or, if they have it, see above for why they do not accept it. Until then, applications may "
            "be unable to retrieve their secrets"
        )
        yield Finding(Severity.ERROR, "files", text)
    yield from diagnose_backup(reported)
    yield _diagnose_availability(reported, unserved, releases_may_differ=bool(with_other_file))


def find_other_files(reported: Mapping[str, ServerStatus | str], service: Service) -> list[str]:
    """Return the key servers whose configuration differs from `service`."""
    statuses = [status for status in reported.values() if isinstance(status, ServerStatus)]
    return [status.operator for status in statuses if status.file != service.digest]


def _diagnose_availability(
    reported: Mapping[str, ServerStatus | str], unserved: Collection[str], *, releases_may_differ: bool
) -> Finding:
    """Say whether enough key servers are usable for applications to retrieve their secrets."""
    outliers = find_outliers(reported)
    online = [status for status in reported.values() if isinstance(status, ServerStatus)]
    refuses_tokens = any(status.refuses_tokens for status in online)
    is_suspended = any(status.is_suspended for status in online)
    usable, needed = count_ready_and_needed(reported)
    tally = f"{usable} of {len(reported)} key servers have a share"
    if outliers:
        tally += " and agree"
    if refuses_tokens:
        tally += " and can verify tokens"
    if is_suspended:
        tally += " and list the developers"
    if usable < needed:
        effect = "cannot retrieve their secrets with a token" if refuses_tokens else "cannot retrieve their secrets"
        if _count_ready_ignoring_publications(reported) >= needed:
            effect = "cannot retrieve their secrets where their publications differ"
        if outliers or refuses_tokens or is_suspended:
            remedy = "fix the errors above"
        else:
            remedy = "start the ones that are offline, or remove the lost ones from the configuration file"
        return Finding(Severity.ERROR, "applications", f"{effect}: {tally}, but {needed} are needed; {remedy}")
    effect = "can retrieve their secrets"
    if unserved:
        effect += f" (except {', '.join(unserved)})"
    if releases_may_differ:
        text = f"{effect} if the servers' releases agree: {tally}, and {needed} are needed"
        return Finding(Severity.WARNING, "applications", text)
    if usable == needed:
        return Finding(Severity.WARNING, "applications", f"{effect}, but no more key servers can fail: {tally}")
    return Finding(Severity.GOOD, "applications", f"{effect}: {tally}, and {needed} are needed")


def count_ready_and_needed(reported: Mapping[str, ServerStatus | str]) -> tuple[int, int]:
    """Return how many key servers agree and can serve every kind of application, and how many an application needs."""
    outliers = find_outliers(reported)
    consistent = [
        status for url, status in reported.items() if isinstance(status, ServerStatus) and url not in outliers
    ]
    holders = [status for status in consistent if status.epoch]
    usable = [status for status in holders if not (status.refuses_tokens or status.is_suspended)]
    thresholds = [status.threshold for status in holders]
    commonest_threshold = max(thresholds, key=thresholds.count, default=1)
    without_share = len(consistent) - len(holders)
    needed_by_clients = needed_answers(len(reported), without_share)
    return len(usable), max(needed_by_clients, commonest_threshold, 1)


def _count_ready_ignoring_publications(reported: Mapping[str, ServerStatus | str]) -> int:
    """Return how many key servers can serve an application whose publication is the same on all of them."""
    statuses = {
        url: replace(status, published="") for url, status in reported.items() if isinstance(status, ServerStatus)
    }
    ready, _ = count_ready_and_needed(statuses)
    return ready


def _diagnose_server(url: str, status: ServerStatus | str, service: Service, difference: str | None) -> Finding:
    """Return the most serious finding about one key server.

    `status` is an error message if the server did not respond, and `difference` says how it differs from the others.
    """
    if isinstance(status, str):
        return Finding(
            Severity.ERROR,
            url,
            f"{status}; check that `cmkms kms-server` is running there and that its port is reachable",
        )
    name = f"key server {status.operator}"
    if status.loss or not status.epoch:
        return Finding(
            Severity.ERROR, url, f"{name} has no share: {status.loss or status.why or 'it should receive one shortly'}"
        )
    if difference or status.refuses_tokens or status.is_suspended:
        problems = "; ".join(problem for problem in (status.trouble, difference) if problem)
        return Finding(Severity.ERROR, url, f"{name}: {problems}")
    if status.trouble or status.catching_up:
        return Finding(Severity.WARNING, url, f"{name}: {status.trouble or CatchingUp()}")
    if status.clock_skew > _CLOCK_SECONDS:
        return Finding(
            Severity.ERROR,
            url,
            f"{name}: its clock differs from this host's by {duration(status.clock_skew)}; run chrony on both",
        )
    age = max(0, time.time() - status.since)
    if age > _MISSED_RENEWALS * service.interval:
        holders = ", ".join(f"{holder} {state}" for holder, state in status.holders.items())
        reason = status.why or f"see its log ({holders})"
        return Finding(
            Severity.WARNING, url, f"{name}: the shares are {duration(age)} old and overdue for renewal: {reason}"
        )
    return Finding(Severity.GOOD, url, f"{name} has a share ({duration(age)} old) and runs cmkms {status.release}")
