"""What applications get from the key servers as a whole, judging by each server's report.

A client needs the same release from a threshold of servers. No single report therefore tells whether an application is
served, since one server's revocation may be outvoted. A server that is online but sent no report may serve anything, so
it never counts against an application.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.verdict import Severity
from cmkms.secrets.access import Access, AccessReport
from cmkms.secrets.answers import ServerStatus
from cmkms.secrets.server.audit import Reports
from cmkms.secrets.server.doctor import count_ready_and_needed, find_outliers


class Agreement:
    """The reports of the key servers that have a share, counted as a client counts their responses."""

    def __init__(self, statuses: Mapping[str, ServerStatus | str], reports: Reports) -> None:
        holders = [url for url, status in statuses.items() if isinstance(status, ServerStatus) and status.epoch]
        self._reports = [report for url in holders if isinstance(report := reports.get(url), AccessReport)]
        self._unreported = len(holders) - len(self._reports)
        _, self._needed = count_ready_and_needed(statuses)
        self._has_outliers = bool(find_outliers(statuses))
        self._apps = sorted({*report.apps for report in self._reports})

    def unserved(self) -> list[str]:
        """Name the applications that get no secrets, although their developer has published."""
        names = []
        for app in self._apps:
            accesses = self._by_server(app).values()
            if any(access.published for access in accesses) and self._are_too_few(_count_agreeing(accesses)):
                names.append(app)
        return names

    def diagnose(self) -> Iterator[Finding]:
        """Report the differences between the servers that change what an application gets, now or later."""
        for app in self._apps:
            yield from self._diagnose_app(app)
        # A server that still serves the publication is reported as an outlier, and needs the file rather than a copy.
        if not self._has_outliers:
            yield from self._diagnose_unshared_revocations()

    def _diagnose_app(self, app: str) -> Iterator[Finding]:
        by_server = self._by_server(app)
        agreeing = _count_agreeing(by_server.values())
        revokers = ", ".join(server for server, access in by_server.items() if access.is_revoked)
        if not agreeing or self._are_too_few(len(by_server)):
            return  # No server has a release, or too few are running. Other findings cover both.
        if self._are_too_few(agreeing):
            text = f"gets no secrets, because fewer than {self._needed} key servers have the same release"
            yield Finding(Severity.ERROR, app, text)
        elif revokers and agreeing >= self._needed:
            text = (
                f"still gets its secrets, because only key server {revokers} has revoked the publication. To end it "
                "everywhere, have the developer publish again, or remove the application from [developers]"
            )
            yield Finding(Severity.ERROR, app, text)

    def _diagnose_unshared_revocations(self) -> Iterator[Finding]:
        counts = {report.operator: _count_unlisted_revocations(report) for report in self._reports}
        most = max(counts.values(), default=0)
        if lacking := ", ".join(server for server, count in counts.items() if count < most):
            text = (
                f"key server {lacking} lacks a revocation that others have, and that would be lost with them. If this "
                "lasts, list the revoked application in [developers] until all have copied it"
            )
            yield Finding(Severity.WARNING, "access", text)

    def _by_server(self, app: str) -> dict[str, Access]:
        return {report.operator: report.apps[app] for report in self._reports if app in report.apps}

    def _are_too_few(self, server_count: int) -> bool:
        return server_count + self._unreported < self._needed


def _count_agreeing(accesses: Iterable[Access]) -> int:
    """Return the number of servers that serve the commonest image."""
    images = Counter(release.image_id for access in accesses for release in access.releases)
    return max(images.values(), default=0)


def _count_unlisted_revocations(report: AccessReport) -> int:
    """Count the revoked applications, except for those that the report shows to have a developer."""
    return report.other_revoked + sum(access.is_revoked and not access.developer for access in report.apps.values())
