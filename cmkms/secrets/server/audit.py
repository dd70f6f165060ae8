"""Compare what the key servers serve with an operator's file, for `check`, `wait` and `doctor`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import PurePath
from typing import Final

from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.diagnosis.doctor import Finding
from cmkms.secrets.access import Access, AccessReport, Grant, Published, merge_by_server
from cmkms.secrets.client import NotFoundError
from cmkms.secrets.config import Service, TokenRules

Reports = Mapping[str, AccessReport | CmkmsError]
"""Each key server's report, or the error that prevented fetching it, by URL."""

_INSTALL: Final = "If this file is the current one, install it on every key server"
_APPROVE: Final = "have every operator run `cmkms kms-server accept-developer`"


def predict_access(reports: Reports, old: Service | None, new: Service) -> Iterator[Finding]:
    """Report who would gain or lose access under `new`. If no server reports, assume that they all have `old`."""
    files = [old, new] if old else [new]
    old_tokens = old.tokens if old else None

    def predict(report: AccessReport) -> Iterator[Finding]:
        for app, access in report.apps.items():
            yield from _predict(app, access, new, _image_names(app, access, files))
        if count := report.other_configured:
            text = f"this file removes {_applications(count)}, and permanently revokes any published releases"
            yield Finding("doubt", "access", f"{text}; to see the names, pass the installed file with --against")
        if old_tokens and new.tokens and _key_source(old_tokens) != _key_source(new.tokens):
            yield Finding("doubt", "access", "whoever controls the new jwks can obtain any release's secrets")

    errors = "; ".join(_explain(url, error) for url, error in reports.items() if isinstance(error, CmkmsError))
    if any(isinstance(report, AccessReport) for report in reports.values()):
        if errors:
            yield Finding("doubt", "access", f"some key servers are not included: {errors}")
        findings = list(_merged(reports, predict))
        yield from findings or [Finding("good", "access", "nobody gains or loses access")]
    elif apps := sorted({app for file in files for app in file.applications}):
        effect = "only the files are compared" if old else "the effect of this file is unknown"
        reason = errors or "the file lists none, so pass --rpc-url and --registry"
        yield Finding("doubt", "access", f"{effect}, because no key server reported what it serves: {reason}")
        if old is not None:
            for app in apps:
                access = Access.from_file(app, old)
                yield from _predict_without_report(app, access, new, _image_names(app, access, files))


def _key_source(tokens: TokenRules) -> str:
    """Return the URL or the file's name. Its directory depends on where this copy of the configuration is."""
    return tokens.jwks if "://" in tokens.jwks else PurePath(tokens.jwks).name


def _predict(app: str, before: Access, new: Service, images: Mapping[str, str]) -> Iterator[Finding]:
    after = before.once_installed(app, new)
    approved = before.as_written(app, new)
    stays_locked_out = before.is_revoked and _is_locked_out(after)
    if after.is_revoked and not before.is_revoked:
        yield Finding("doubt", app, f"this file permanently revokes the publication, {_explain_revocation(after)}")
    yield from _changes(app, before, after, images)
    if after.developer != approved.developer:
        yield Finding("doubt", app, _describe_unapproved(after))
        if approved.is_revoked and not after.is_revoked:
            yield Finding("doubt", app, f"that approval would end the publication, {_explain_revocation(approved)}")
        yield from _changes(f"{app}, only if approved", after, approved, images)
    elif stays_locked_out and after.developer:
        yield Finding("doubt", app, after.describe())
    else:
        yield from _warn_if_overridden(app, after)


def _predict_without_report(app: str, before: Access, new: Service, images: Mapping[str, str]) -> Iterator[Finding]:
    """Cover both cases: that the developer has published, and that they have not."""
    assumed = replace(before, published=Published(number=0, signer=before.developer, releases=()))
    published = assumed.once_installed(app, new)
    if before.developer and published.is_revoked:
        successor = ", and its own releases take effect" if published.releases else ""
        yield Finding("doubt", app, f"this file permanently revokes any publication{successor}")
    elif before.developer and published.in_file != before.in_file:
        yield Finding("doubt", app, "if the developer has ever published, the releases in this file have no effect")
    yield from _predict(app, before, new, images)


def _explain_revocation(access: Access) -> str:
    if access.developer:
        return "because a new developer key has signed releases in the file. To keep the publication, remove them"
    return "because [developers] no longer lists the application"


def _changes(about: str, before: Access, after: Access, images: Mapping[str, str]) -> Iterator[Finding]:
    # Editing a release is meant to change access. Anything else does so as a side effect, which may be a surprise.
    changes_developer = bool(before.developer) and before.developer != after.developer
    is_side_effect = before.is_published or changes_developer
    old = before.grants
    new = after.grants
    for grant in old | new:
        if grant not in old:
            effect = "gains access"
        elif grant not in new:
            effect = "loses access"
        elif old[grant] != new[grant]:
            effect = "gets new secrets"
        else:
            continue
        yield Finding("doubt" if is_side_effect else "good", about, f"{_name(grant, images)} {effect}")


def verify_access(reports: Reports, service: Service) -> Iterator[Finding]:
    """Report an error for anything that a server serves but `service` does not allow, and what is in effect."""

    def verify(report: AccessReport) -> Iterator[Finding]:
        for app, access in report.apps.items():
            yield from _verify(app, access, service)
        if count := report.other_configured:
            text = f"still granted to {_applications(count)} that this file does not list. {_INSTALL}"
            yield Finding("bad", "access", text)
        if count := report.other_revoked:
            text = (
                f"revoked for {_applications(count)} that this file does not list. To restore one, list it in "
                "[developers], and have its developer publish again"
            )
            yield Finding("good", "access", text)

    for url, error in reports.items():
        if isinstance(error, CmkmsError):
            # An upgrade begins by waiting for the servers of the earlier release.
            text = f"cannot be verified: {_explain(url, error)}"
            yield Finding("doubt" if isinstance(error, NotFoundError) else "bad", "access", text)
    if service.unread_file:
        text = f"cannot read {service.unread_file}, so the signed releases in the servers' files are not verified"
        yield Finding("doubt", "access", text)
    yield from _merged(reports, verify)


def _verify(app: str, access: Access, service: Service) -> Iterator[Finding]:
    allowed = access.as_written(app, service)
    is_unapproved = access.listed != access.developer
    has_same_developer = bool(allowed.developer) and allowed.developer == access.developer
    if service.unread_file and has_same_developer:
        # We cannot read the signed releases, so assume that they are the ones that the server has.
        allowed = replace(allowed, in_file=access.in_file)
    images = _image_names(app, access, [service])
    grants = allowed.grants
    excess = [_name(grant, images) for grant, secrets in access.grants.items() if grants.get(grant) != secrets]
    is_installed = access.listed == allowed.listed
    if excess:
        remedy = f"; {_describe_unapproved(access)}" if is_unapproved and is_installed else f". {_INSTALL}"
        yield Finding("bad", app, f"secrets that this file does not allow still go to {', '.join(excess)}{remedy}")
    elif access.developer not in {b"", allowed.developer} and not is_installed:
        yield Finding("bad", app, f"a developer key that this file does not list can still publish. {_INSTALL}")
    elif not is_installed:
        yield Finding("doubt", app, f"its entry in [developers] differs from the installed one. {_INSTALL}")
    elif is_unapproved:
        yield Finding("doubt", app, _describe_unapproved(access))
    else:
        yield from _warn_if_overridden(app, allowed)
    if not excess and (access.developer or access.published):
        yield Finding("doubt" if _is_locked_out(access) else "good", app, access.describe())


def locked_out(reports: Reports) -> set[str]:
    """Return the applications that a revocation has left without releases on any key server."""
    apps = set[str]()
    for report in reports.values():
        if isinstance(report, AccessReport):
            apps.update(app for app, access in report.apps.items() if _is_locked_out(access))
    return apps


def _is_locked_out(access: Access) -> bool:
    return access.is_revoked and not access.releases


def _warn_if_overridden(app: str, access: Access) -> Iterator[Finding]:
    if access.in_file and access.is_published:
        text = "its releases in this file have no effect, because the developer's publication overrides them"
        yield Finding("doubt", app, f"{text}; remove them, so that a change of developer key cannot bring them back")


def _describe_unapproved(access: Access) -> str:
    effect = "so the servers keep the current developer key"
    if access.is_published:
        effect += " and still serve the publication"
    elif access.releases:
        effect += " and, until they restart, still serve the previous file's releases"
    if access.listed:
        return (
            f"the change of developer is not signed, {effect}. Add the output of `cmkms kms-client hand-over` or, if "
            f"the key is lost, {_APPROVE}"
        )
    return (
        f"the application has left [developers] but still has a [[release]], {effect}. To lock it out, remove its "
        f"[[release]] tables too. To serve those instead, {_APPROVE}"
    )


def _merged(reports: Reports, examine: Callable[[AccessReport], Iterable[Finding]]) -> Iterator[Finding]:
    findings = {report.operator: examine(report) for report in reports.values() if isinstance(report, AccessReport)}
    return (replace(finding, about=finding.about + suffix) for finding, suffix in merge_by_server(findings))


def _image_names(app: str, access: Access, files: Iterable[Service]) -> dict[str, str]:
    """Return the known images by ID. A key server names only those that its public history shows anyway."""
    names = {release.image_id: release.image for release in access.published.releases} if access.published else {}
    for file in files:
        names |= {release.summary.image_id: release.image_digest for release in file.releases.get(app, ())}
    return names


def _name(grant: Grant, images: Mapping[str, str]) -> str:
    image = f"image {images[grant.image_id]}" if grant.image_id in images else "an image in the installed file"
    return f"{image} with {grant.credential}"


def _explain(url: str, error: CmkmsError) -> str:
    if isinstance(error, NotFoundError):
        return f"{url} does not report what it serves; upgrade cmkms there"
    return str(error)


def _applications(count: int) -> str:
    return "1 application" if count == 1 else f"{count} applications"
