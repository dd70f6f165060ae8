"""Compare what the key servers serve with an operator's file, for `check`, `wait` and `doctor`."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.verdict import Severity
from cmkms.secrets.access import Access, AccessReport, merge_by_server
from cmkms.secrets.claims import explain_no_owner
from cmkms.secrets.config import Service

Reports = Mapping[str, AccessReport | CmkmsError]
"""Each key server's report, or the error that prevented fetching it, by URL."""

_INSTALL: Final = "If this file is the current one, install it on every key server"
_UNAPPROVED: Final = (
    "the change of developer is not signed, so the servers keep the current key. Add the output of `cmkms kms-client "
    "hand-over` or, if the key is lost, have every operator run `cmkms kms-server accept-developer`"
)


def predict_access(reports: Reports, old: Service | None, new: Service) -> Iterator[Finding]:
    """Report who would gain or lose access once the key servers load the file `new` in place of `old`."""

    def predict(report: AccessReport) -> Iterator[Finding]:
        for app, access in report.apps.items():
            yield from _predict_for_app(app, access, new)
        if count := report.other_configured:
            effect = "permanently revokes" if new.has_developers_table else "suspends"
            text = f"this file removes {_count_applications(count)}, and {effect} any published releases"
            yield Finding(
                Severity.WARNING, "access", f"{text}; to see the names, pass the installed file with --against"
            )

    if old:
        yield from _name_new_trust(old, new)
    errors = "; ".join(str(error) for error in reports.values() if isinstance(error, CmkmsError))
    if any(isinstance(report, AccessReport) for report in reports.values()):
        if errors:
            yield Finding(Severity.WARNING, "access", f"some key servers are not included: {errors}")
        findings = list(_merge_findings(reports, predict))
        yield from findings or [Finding(Severity.GOOD, "access", "nobody gains or loses access")]
        return
    old_apps = old.developers if old else {}
    if old_apps or new.developers:
        reason = errors or "the file lists none, so pass --rpc-url and --registry"
        yield Finding(
            Severity.WARNING,
            "access",
            f"the effect is unknown, because no key server reported what it serves: {reason}",
        )
    for app in filter(new.has_dropped, old_apps):
        yield Finding(Severity.WARNING, app, "this file permanently revokes any publication")


def _name_new_trust(old: Service, new: Service) -> Iterator[Finding]:
    """Warn of each changed setting that could give someone the secrets without a developer's consent."""
    if old.tokens and new.tokens:
        if old.tokens.source != new.tokens.source:
            yield Finding(Severity.WARNING, "access", "whoever controls the new jwks can obtain any release's secrets")
        if added := ", ".join(sorted(new.owner_claims - old.owner_claims)):
            yield Finding(
                Severity.WARNING, "access", f"check that the issuer gives no two customers the same value for {added}"
            )
    if new.recovery_key not in {b"", old.recovery_key}:
        yield Finding(
            Severity.WARNING, "access", "whoever holds the new recovery key can read every secret with any one home"
        )


def _predict_for_app(app: str, before: Access, new: Service) -> Iterator[Finding]:
    after = before.once_installed(app, new)
    if after.is_revoked and not before.is_revoked:
        text = "this file permanently revokes the publication, because [developers] no longer lists the application"
        yield Finding(Severity.WARNING, app, text)
    elif after.is_revoked and after.developer:
        yield Finding(Severity.WARNING, app, after.describe())
    old_grants = before.grants
    new_grants = after.grants
    for grant in old_grants:
        if grant not in new_grants:
            yield Finding(Severity.WARNING, app, f"{grant} loses access")
    for grant in new_grants:
        if grant not in old_grants:
            yield Finding(Severity.WARNING, app, f"{grant} gains access")
    if after.developer != after.listed:
        yield Finding(Severity.WARNING, app, _UNAPPROVED)
    yield from _name_releases_without_claims(app, after, new)


def _name_releases_without_claims(app: str, access: Access, service: Service) -> Iterator[Finding]:
    for release in access.releases if access.issuer else ():
        if not release.admits_tokens:
            is_meant_for_keys = bool(release.keys) and not release.claims
            text = f"the release for {release.image} {explain_no_owner(service.owner_claims)}"
            yield Finding(Severity.GOOD if is_meant_for_keys else Severity.WARNING, app, text)


def verify_access(reports: Reports, service: Service) -> Iterator[Finding]:
    """Report an error for every developer and setting in `service` that is not in effect, and say what is served."""

    def verify(report: AccessReport) -> Iterator[Finding]:
        for app, access in report.apps.items():
            yield from _verify_app(app, access, service)
        if count := report.other_configured:
            text = f"still granted to {_count_applications(count)} that this file does not list. {_INSTALL}"
            yield Finding(Severity.ERROR, "access", text)
        if count := report.other_revoked:
            text = (
                f"revoked for {_count_applications(count)} that this file does not list. To restore one, list it in "
                "[developers], and have its developer publish again"
            )
            yield Finding(Severity.GOOD, "access", text)
        for name, digest in report.settings.items():
            if service.settings.get(name) != digest:
                yield Finding(Severity.ERROR, "settings", f"{name} differs from this file. {_INSTALL}")

    for error in reports.values():
        if isinstance(error, CmkmsError):
            yield Finding(Severity.ERROR, "access", f"cannot be verified: {error}")
    yield from _merge_findings(reports, verify)


def _verify_app(app: str, access: Access, service: Service) -> Iterator[Finding]:
    if access.listed != service.developers.get(app, b""):
        yield Finding(Severity.ERROR, app, f"its entry in [developers] differs from the installed one. {_INSTALL}")
    elif access.developer != access.listed:
        yield Finding(Severity.ERROR, app, _UNAPPROVED)
    yield Finding(Severity.WARNING if access.is_revoked else Severity.GOOD, app, access.describe())
    yield from _name_releases_without_claims(app, access, service)


def _merge_findings(reports: Reports, examine: Callable[[AccessReport], Iterable[Finding]]) -> Iterator[Finding]:
    findings = {report.operator: examine(report) for report in reports.values() if isinstance(report, AccessReport)}
    return (replace(finding, about=finding.about + suffix) for finding, suffix in merge_by_server(findings))


def _count_applications(count: int) -> str:
    return "1 application" if count == 1 else f"{count} applications"
