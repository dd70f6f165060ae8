"""The rules by which a key server learns from its peers that a publication has been revoked.

A server revokes a publication as soon as the application leaves `[developers]`. One that never saw that file, because
it was offline or has been restored, revokes it if:

1. A peer proves that it is outdated, with a later publication.
2. So many peers have revoked it that the rest could not serve it anyway.
3. It has only just fetched the publication, and at least half of the peers that have it have revoked it.

A revocation is stored, and only a newer publication replaces it. One peer's word therefore never revokes a publication
that this server is already serving.
"""

from collections.abc import Collection

from cmkms.secrets.config import Service
from cmkms.secrets.publications import PublicationLog
from cmkms.signing.shares.shamir import usual_threshold


def is_revoked_by_peers(
    log: PublicationLog, local: PublicationLog | None, peers: Collection[PublicationLog], service: Service
) -> bool:
    """Return True if the peers prove that `log` is outdated, or if enough of them have revoked it.

    `local` is the log that this server has stored, and `log` is the result of merging the peers' logs into it.
    """
    if _is_outdated(log, peers, service):
        return True
    holders = [peer for peer in peers if peer.newest.number >= log.newest.number]
    revokers = [peer for peer in holders if peer.revocation]
    if not revokers:
        return False
    server_count = len(service.operators)
    if server_count - len(revokers) < usual_threshold(server_count):
        return True  # Too few servers are left for an application to use this publication anyway.
    # If we are not serving it yet, half of its holders are enough to keep us from starting.
    is_just_fetched = local is None or local.newest.number < log.newest.number
    return is_just_fetched and 2 * len(revokers) >= len(holders)


def _is_outdated(log: PublicationLog, peers: Collection[PublicationLog], service: Service) -> bool:
    """Return True if a peer has a later publication by the former developer, or by one that awaits approval.

    It would not be served here, but it still proves that `log` is outdated.
    """
    app_id = log.newest.app_id
    developer = service.pinned_key(app_id)
    acceptable_keys = {log.signer, developer, service.unapproved_developers.get(app_id, developer)}
    for peer in peers:
        for publication in peer.signers:
            is_later = publication.app_id == app_id and publication.number > log.newest.number
            if is_later and any(publication.is_signed_by(key) for key in acceptable_keys):
                return True
    return False
