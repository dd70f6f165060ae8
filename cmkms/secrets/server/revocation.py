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
    """Return a revocation if the configuration drops the application's developer, or has a new developer's releases.

    In the second case, one of those signed releases is included as proof for the other key servers.
    """
    app_id = log.newest.app_id
    developer = service.developers.get(app_id, b"")
    in_file = service.releases.get(app_id, ())
    if not file_revokes(log.signer, developer, in_file):
        return None
    return Revocation.by(in_file[0]) if developer else Revocation()


def revocation_by_peers(
    log: PublicationLog, local: PublicationLog | None, peers: Collection[PublicationLog], service: Service
) -> Revocation | None:
    """Return a revocation of `log` if the peers prove that it is outdated, or if enough of them have revoked it.

    `local` is the log that this server has stored, and `log` is the result of merging the peers' logs into it.
    """
    if revocation := _proven_revocation(log, local, peers, service):
        return revocation
    holders = [peer for peer in peers if peer.newest.number >= log.newest.number]
    revokers = [peer for peer in holders if peer.revocation]
    if not revokers:
        return None
    server_count = len(service.operators)
    if server_count - len(revokers) < usual_threshold(server_count):
        return Revocation()  # Too few servers are left for an application to use this publication anyway.
    is_just_fetched = local is None or local.newest.number < log.newest.number
    if is_just_fetched and 2 * len(revokers) >= len(holders):
        return Revocation()  # We are not serving it yet, so half of its holders are enough to keep us from starting.
    return None


def _proven_revocation(
    log: PublicationLog, local: PublicationLog | None, peers: Collection[PublicationLog], service: Service
) -> Revocation | None:
    """Return a revocation of `log` if a signature proves that it is outdated.

    The proof is either a release that a new developer key has signed, or a publication with a higher number.
    """
    app_id = log.newest.app_id
    number = log.newest.number
    developer = service.pinned_key(app_id)
    if log.signer != developer:  # The developer key has changed since this publication.
        for other in (local, *peers):
            if other is None or not other.revocation:
                continue
            # The revocation must concern the same former key, or a publication that is at least as recent.
            is_relevant = other.signer == log.signer or other.newest.number >= number
            if is_relevant and other.revocation.is_signed_by(developer, app_id):
                return other.revocation
    # A later publication by the former key, or by one that awaits approval, would not be served here. It still proves
    # that this one is outdated.
    acceptable_keys = {log.signer, developer, service.unapproved_developers.get(app_id) or developer}
    for peer in peers:
        for publication in peer.signers:
            is_later = publication.app_id == app_id and publication.number > number
            if is_later and any(publication.is_signed_by(key) for key in acceptable_keys):
                return Revocation()
    return None
