"""The rules by which a publication is revoked before a newer one has replaced it.

A key server revokes a publication if:

1. Its configuration no longer lists the application, or has releases that a new developer key has signed.
2. A peer proves that it is outdated, with a release that the new key has signed or with a later publication.
3. So many peers have revoked it that the rest could not serve it anyway.
4. It has only just fetched the publication, and at least half of the peers that have it have revoked it.

A revocation is stored, and only a newer publication replaces it. One peer's word therefore never revokes a publication
that this server is already serving.
"""

from __future__ import annotations

from collections.abc import Collection

from cmkms.secrets.access import file_revokes
from cmkms.secrets.config import Service
from cmkms.secrets.publications import PublicationLog, Revocation
from cmkms.signing.shares.shamir import usual_threshold


def revocation_by_config(log: PublicationLog, service: Service) -> Revocation | None:
    """Apply rule 1."""
    app_id = log.newest.app_id
    developer = service.developers.get(app_id, b"")
    in_file = service.releases.get(app_id, ())
    if not file_revokes(log.signer, developer, in_file):
        return None
    return Revocation.by(in_file[0]) if developer else Revocation()


def revocation_by_peers(
    log: PublicationLog, local: PublicationLog | None, peers: Collection[PublicationLog], service: Service
) -> Revocation | None:
    """Apply rules 2 to 4 to `log`, which is the `local` log with whatever counts from the `peers` added."""
    if revocation := _proven_revocation(log, local, peers, service):
        return revocation
    holders = [peer for peer in peers if peer.newest.number >= log.newest.number]
    revokers = [peer for peer in holders if peer.revocation]
    if not revokers:
        return None
    servers = len(service.operators)
    if servers - len(revokers) < usual_threshold(servers):
        return Revocation()  # rule 3
    is_just_fetched = local is None or local.newest.number < log.newest.number
    if is_just_fetched and 2 * len(revokers) >= len(holders):
        return Revocation()  # rule 4
    return None


def _proven_revocation(
    log: PublicationLog, local: PublicationLog | None, peers: Collection[PublicationLog], service: Service
) -> Revocation | None:
    """Apply rule 2."""
    app_id = log.newest.app_id
    number = log.newest.number
    developer = service.developers[app_id]
    if log.signer != developer:
        for other in (local, *peers):
            if other is None or not other.revocation:
                continue
            is_relevant = other.signer == log.signer or other.newest.number >= number
            if is_relevant and other.revocation.is_signed_by(developer, app_id):
                return other.revocation
    # We would not serve a publication by a former or an unapproved key, but it still shows that ours is outdated.
    keys = {log.signer, developer, service.unapproved_developers.get(app_id) or developer}
    for peer in peers:
        for publication in peer.signers:
            is_later = publication.app_id == app_id and publication.number > number
            if is_later and any(publication.is_signed_by(key) for key in keys):
                return Revocation()
    return None
