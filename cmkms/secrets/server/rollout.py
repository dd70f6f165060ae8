"""Decide whether everything in an operator's file is in effect on every key server, for `wait`.

Applications run `wait` too, with a copy that lists nothing but the key servers. If the servers have applications, such
a copy cannot be their file, so it is not compared.
"""

from collections.abc import Iterator, Mapping

from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.verdict import Severity
from cmkms.secrets.access import AccessReport
from cmkms.secrets.answers import ServerStatus
from cmkms.secrets.config import Service
from cmkms.secrets.server.audit import Reports, verify_access
from cmkms.secrets.server.doctor import find_other_files


def assess_rollout(
    statuses: Mapping[str, ServerStatus | str], reports: Reports, service: Service, *, uses_registry: bool
) -> Iterator[Finding]:
    """Yield an error for each part of `service` that is not in effect yet, along with any warnings."""
    has_applications = any(report.configured for report in reports.values() if isinstance(report, AccessReport))
    if service.lists_only_servers and has_applications:
        text = "this file lists only key servers, so it is taken for a client's copy, and nothing else is compared"
        yield Finding(Severity.WARNING, "files", text)
        return
    yield from verify_access(reports, service)
    # A server's digest covers the list of key servers, so it can match only a file that has that list.
    if not uses_registry and (names := ", ".join(find_other_files(statuses, service))):
        yield Finding(
            Severity.ERROR, "files", f"the configuration in effect on key server {names} differs from this file"
        )
    online = [status for status in statuses.values() if isinstance(status, ServerStatus)]
    if len(online) == len(statuses):
        holders = {*status.holders for status in online}
        if unlisted := ", ".join(sorted(holders - {status.operator for status in online})):
            yield Finding(
                Severity.ERROR, "shares", f"key server {unlisted} is not in this file, but still counts as a holder"
            )
    for status in online:
        if status.refuses_tokens:
            yield Finding(Severity.ERROR, f"key server {status.operator}", status.trouble)
