"""Decide which differences between a file and the key servers hold up `wait`, and which only get a warning.

Applications run `wait` too, with a copy of the file that may list nothing but the key servers. The file therefore holds
it up only if a server serves something that the file rules out, and never if the file is such a client's copy.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from cmkms.diagnosis.doctor import Finding
from cmkms.secrets.access import AccessReport
from cmkms.secrets.answers import ServerStatus
from cmkms.secrets.config import Service
from cmkms.secrets.server.agreement import Agreement
from cmkms.secrets.server.audit import Reports, verify_access
from cmkms.secrets.server.doctor import find_other_files

_WITHOUT_APPLICATIONS: Final = (
    "this file lists no applications, which is fine for a client's copy. If it is meant to revoke them all, it has not "
    "taken effect; add an empty [developers] table to wait for that. The servers disclose no names, so applications "
    "are only counted unless the --against file lists them"
)


class Rollout(NamedTuple):
    """How far the key servers are from a file, and from each other.

    Attributes:
        errors: What `wait` must wait for.
        differences: What deserves a warning, unless it is gone once the servers have had time to reload and catch up.
        warnings: What deserves a warning in any case.
    """

    errors: list[Finding]
    differences: list[Finding]
    warnings: list[Finding]


def assess_rollout(
    statuses: Mapping[str, ServerStatus | str], reports: Reports, service: Service | None, *, uses_registry: bool
) -> Rollout:
    """Compare the key servers with each other and, if there is a file, with its `service`."""
    differences = list(Agreement(statuses, reports).diagnose())
    if service is None:
        return Rollout([], differences, [])
    findings = list(verify_access(reports, service))
    errors = [finding for finding in findings if finding.kind == "bad"]
    warnings = [finding for finding in findings if finding.kind == "doubt"]
    serves_applications = any(report.configured for report in reports.values() if isinstance(report, AccessReport))
    # A server's digest covers the list of key servers and all releases, so only a file that has both can match it.
    is_complete = not (uses_registry or service.unread_file)
    if serves_applications and service.is_client_copy:
        differences.append(Finding("doubt", "files", _WITHOUT_APPLICATIONS))
    elif is_complete and (names := ", ".join(find_other_files(statuses, service))):
        text = f"the configuration in effect on key server {names} differs from this file"
        differences.append(Finding("doubt", "files", text))
    if service.is_client_copy:
        return Rollout([], [*errors, *differences], warnings)
    return Rollout(errors, differences, warnings)
