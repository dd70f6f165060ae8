"""Compare what the key servers serve with an operator's file, for `check`, `wait` and `doctor`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import PurePath
from typing import Final

from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.diagnosis.doctor import Finding
from cmkms.monitoring.verdict import Tone
from cmkms.secrets.access import Access, AccessReport, Grant, Published, merge_by_server
from cmkms.secrets.client import NotFoundError
from cmkms.secrets.config import Service, TokenRules, is_url

Reports = Mapping[str, AccessReport | CmkmsError]
"""Each key server's report, or the error that prevented fetching it, by URL."""

_INSTALL: Final = "If this file is the current one, install it on every key server"
_APPROVE: Final = "have every operator run `cmkms kms-server accept-developer`"


def predict_access(reports: Reports, old: Service | None, new: Service) -> Iterator[Finding]:
    """Report who would gain or lose access once the key servers load the file `new`.

    The prediction starts from what each server reports. If none responds, it assumes that they all have `old`.
    """
    files = [old, new] if old else [new]
    old_tokens = old.tokens if old else None

    def predict(report: AccessReport) -> Iterator[Finding]:
        for app, access in report.apps.items():
            yield from _predict_for_app(app, access, new, _image_names(app, access, files))
        if count := report.other_configured:
            text = f"this file removes {_count_applications(count)}, and permanently revokes any published releases"
            yield Finding("doubt", "access", f"{text}; to see the names, pass the installed file with --against")
        if old_tokens and new.tokens and _jwks_source(old_tokens) != _jwks_source(new.tokens):
            yield Finding("doubt", "access", "whoever controls the new jwks can obtain any release's secrets")

    errors = "; ".join(_explain_error(url, error) for url, error in reports.items() if isinstance(error, CmkmsError))
    if any(isinstance(report, AccessReport) for report in reports.values()):
        if errors:
            yield Finding("doubt", "access", f"some key servers are not included: {errors}")
        findings = list(_merge_findings(reports, predict))
        yield from findings or [Finding("good", "access", "nobody gains or loses access")]
    else:
        yield from _predict_from_files(old, new, errors)


def _predict_from_files(old: Service | None, new: Service, errors: str) -> Iterator[Finding]:
    """Compare the files alone, because no key server has reported. `errors` says why, if any were asked."""
    files = [old, new] if old else [new]
    apps = sorted({app for file in files for app in file.applications})
    if not apps:
        return
    effect = "only the files are compared" if old else "the effect of this file is unknown"
    reason = errors or "the file lists none, so pass --rpc-url and --registry"
    yield Finding("doubt", "access", f"{effect}, because no key server reported what it serves: {reason}")
    if old is not None:
        for app in apps:
            access = Access.from_file(app, old)
            yield from _predict_without_report(app, access, new, _image_names(app, access, files))


def _jwks_source(tokens: TokenRules) -> str:
    """Return the URL or the file's name. Its directory depends on where this copy of the configuration is."""
    return tokens.jwks if is_url(tokens.jwks) else PurePath(tokens.jwks).name


def _predict_for_app(app: str, before: Access, new: Service, images: Mapping[str, str]) -> Iterator[Finding]:
    """Report how the file `new` changes one application's access, both at once and if operators approve a new key."""
    installed = before.once_installed(app, new)
    if_approved = before.as_written(app, new)
    stays_locked_out = before.is_revoked and installed.is_locked_out
    if installed.is_revoked and not before.is_revoked:
        yield Finding("doubt", app, f"this file permanently revokes the publication, {_explain_revocation(installed)}")
    yield from _describe_grant_changes(app, before, installed, images)
    needs_approval = installed.developer != if_approved.developer
    if needs_approval:
        yield Finding("doubt", app, _describe_unapproved(installed))
        if if_approved.is_revoked and not installed.is_revoked:
            yield Finding("doubt", app, f"that approval would end the publication, {_explain_revocation(if_approved)}")
        yield from _describe_grant_changes(f"{app}, only if approved", installed, if_approved, images)
    elif stays_locked_out and installed.developer:
        yield Finding("doubt", app, installed.describe())
    else:
        yield from _warn_if_overridden(app, installed)


def _predict_without_report(app: str, before: Access, new: Service, images: Mapping[str, str]) -> Iterator[Finding]:
    """Predict an application's access without knowing whether its developer has published.

    Warn about what would happen to a publication if there is one, and then report the changes if there is none.
    """
    with_placeholder_publication = replace(before, published=Published(number=0, signer=before.developer, releases=()))
    if_published = with_placeholder_publication.once_installed(app, new)
    if before.developer and if_published.is_revoked:
        file_effect = ", and its own releases take effect" if if_published.releases else ""
        yield Finding("doubt", app, f"this file permanently revokes any publication{file_effect}")
    elif before.developer and if_published.in_file != before.in_file:
        yield Finding("doubt", app, "if the developer has ever published, the releases in this file have no effect")
    yield from _predict_for_app(app, before, new, images)


def _explain_revocation(access: Access) -> str:
    if access.developer:
        return "because a new developer key has signed releases in the file. To keep the publication, remove them"
    return "because [developers] no longer lists the application"


def _describe_grant_changes(about: str, before: Access, after: Access, images: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a finding for each way of obtaining the secrets that is added, is removed or gets different secrets."""
    # Editing a release in the file is meant to change access. If it changes because a publication ends or the developer
    # changes, the operator may not expect that, so it gets a warning.
    changes_developer = bool(before.developer) and before.developer != after.developer
    kind: Tone = "doubt" if before.is_published or changes_developer else "good"
    old_grants = before.grants
    new_grants = after.grants
    for grant in old_grants | new_grants:
        if grant not in old_grants:
            effect = "gains access"
        elif grant not in new_grants:
            effect = "loses access"
        elif old_grants[grant] != new_grants[grant]:
            effect = "gets new secrets"
        else:
            continue
        yield Finding(kind, about, f"{_describe_grant(grant, images)} {effect}")
    for grant in _changed_defaults(before, after):
        yield Finding(kind, about, f"{_describe_default(grant, images)} from now on")


def _changed_defaults(before: Access, after: Access) -> list[Grant]:
    """Return what requests that name no image get `after`, where they got the release for another image `before`."""
    old_images = before.default_images
    return [
        Grant(image_id, credential)
        for credential, image_id in after.default_images.items()
        if old_images.get(credential, image_id) != image_id
    ]


def verify_access(reports: Reports, service: Service) -> Iterator[Finding]:
    """Report an error for anything that a server serves but `service` does not allow, and what is in effect.

    Whatever `service` allows but a server refuses gets only a warning.
    """

    def verify(report: AccessReport) -> Iterator[Finding]:
        for app, access in report.apps.items():
            yield from _verify_app(app, access, service)
        if count := report.other_configured:
            text = f"still granted to {_count_applications(count)} that this file does not list. {_INSTALL}"
            yield Finding("bad", "access", text)
        if count := report.other_revoked:
            text = (
                f"revoked for {_count_applications(count)} that this file does not list. To restore one, list it in "
                "[developers], and have its developer publish again"
            )
            yield Finding("good", "access", text)

    for url, error in reports.items():
        if isinstance(error, CmkmsError):
            # An upgrade begins by waiting for the servers of the earlier release.
            text = f"cannot be verified: {_explain_error(url, error)}"
            yield Finding("doubt" if isinstance(error, NotFoundError) else "bad", "access", text)
    if service.unread_file:
        text = f"cannot read {service.unread_file}, so the signed releases in the servers' files are not verified"
        yield Finding("doubt", "access", text)
    yield from _merge_findings(reports, verify)


def _verify_app(app: str, access: Access, service: Service) -> Iterator[Finding]:
    """Compare what a key server grants an application with what the operator's file allows."""
    allowed = access.as_written(app, service)
    awaits_approval = access.listed != access.developer  # The server has not accepted its own file's developer key.
    has_same_developer = bool(allowed.developer) and allowed.developer == access.developer
    if service.unread_file and has_same_developer:
        # We cannot read the signed releases, so assume that they are the ones that the server has.
        allowed = replace(allowed, in_file=access.in_file)
    images = _image_names(app, access, [service])
    served_grants = access.grants
    allowed_grants = allowed.grants
    excess = [grant for grant, secrets in served_grants.items() if allowed_grants.get(grant) != secrets]
    missing = [grant for grant in allowed_grants if grant not in served_grants]
    # If the server has the release that this file puts last but chooses another, its releases are in another order.
    passed_over = [grant for grant in _changed_defaults(access, allowed) if grant in served_grants]
    has_same_entry = access.listed == allowed.listed  # The server's file lists the same developer key as this one.
    has_unlisted_developer = bool(access.developer) and access.developer != allowed.developer
    needs_approval = awaits_approval and has_same_entry
    remedy = f"; {_describe_unapproved(access)}" if needs_approval else f". {_INSTALL}"
    if excess:
        recipients = ", ".join(_describe_grant(grant, images) for grant in excess)
        yield Finding("bad", app, f"secrets that this file does not allow still go to {recipients}{remedy}")
    elif passed_over:
        effect = f"with this file, {_describe_default(passed_over[0], images)}, but now it gets another"
        yield Finding("bad", app, f"the releases are served in a different order: {effect}{remedy}")
    elif has_unlisted_developer and not has_same_entry:
        yield Finding("bad", app, f"a developer key that this file does not list can still publish. {_INSTALL}")
    elif missing:
        recipients = ", ".join(_describe_grant(grant, images) for grant in missing)
        yield Finding("doubt", app, f"secrets that this file allows are still refused to {recipients}{remedy}")
    elif not has_same_entry:
        yield Finding("doubt", app, f"its entry in [developers] differs from the installed one. {_INSTALL}")
    elif awaits_approval:
        yield Finding("doubt", app, _describe_unapproved(access))
    else:
        yield from _warn_if_overridden(app, allowed)
    if not excess and (access.developer or access.published):
        yield Finding("doubt" if access.is_locked_out else "good", app, access.describe())


def _warn_if_overridden(app: str, access: Access) -> Iterator[Finding]:
    if access.in_file and access.is_published:
        text = "its releases in this file have no effect, because the developer's publication overrides them"
        yield Finding("doubt", app, f"{text}; remove them, so that a change of developer key cannot bring them back")


def _describe_unapproved(access: Access) -> str:
    """Explain why the key servers ignore a change of developer, and how to make it take effect."""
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


def _merge_findings(reports: Reports, examine: Callable[[AccessReport], Iterable[Finding]]) -> Iterator[Finding]:
    findings = {report.operator: examine(report) for report in reports.values() if isinstance(report, AccessReport)}
    return (replace(finding, about=finding.about + suffix) for finding, suffix in merge_by_server(findings))


def _image_names(app: str, access: Access, files: Iterable[Service]) -> dict[str, str]:
    """Return the known images by ID. A key server names only those that its public history shows anyway."""
    names = {release.image_id: release.image for release in access.published.releases} if access.published else {}
    for file in files:
        names |= {release.summary.image_id: release.image_digest for release in file.releases.get(app, ())}
    return names


def _describe_grant(grant: Grant, images: Mapping[str, str]) -> str:
    return f"{_describe_image(grant.image_id, images)} with {grant.credential}"


def _describe_default(grant: Grant, images: Mapping[str, str]) -> str:
    image = _describe_image(grant.image_id, images)
    return f"a request with {grant.credential} that names no image gets the release for {image}"


def _describe_image(image_id: str, images: Mapping[str, str]) -> str:
    return f"image {images[image_id]}" if image_id in images else "an image in the installed file"


def _explain_error(url: str, error: CmkmsError) -> str:
    if isinstance(error, NotFoundError):
        return f"{url} does not report what it serves; upgrade cmkms there"
    return str(error)


def _count_applications(count: int) -> str:
    return "1 application" if count == 1 else f"{count} applications"
