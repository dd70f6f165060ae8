"""Backward compatibility for log filters written against earlier releases.

The code logs each event under its current wording. In a JSON log, an event that has been reworded keeps the value of
`event` that it was released with, and the current wording goes in `message`. To reword an event, add it to
`RELEASED_EVENTS`, or change its key if it is already there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple


class Released(NamedTuple):
    """The values that identify an event in released JSON logs. They must never change.

    Attributes:
        event: The value of `event`.
        formerly: The value of `formerly`, for the few events that were released under two names.
    """

    event: str
    formerly: str = ""


RELEASED_EVENTS: Final[Mapping[str, Released]] = {
    "this replica is the leader": Released("this replica leads", formerly="this replica holds the lease"),
    "this replica is no longer the leader": Released(
        "this replica does not lead any more", formerly="this replica does not hold the lease any more"
    ),
    "the membership history in this home is corrupt": Released(
        "the member lists of this home are lost", formerly="the rosters of this home are lost"
    ),
    "cannot write the membership to disk": Released(
        "a member list could not be written", formerly="a roster could not be written"
    ),
    "rejected a membership from another replica": Released(
        "a member list is not taken", formerly="a roster is not taken"
    ),
    "the membership has changed": Released("who signs has changed"),
    "the peer list does not match the membership": Released("the peer list is not who signs"),
    "GUARD DISABLED: this standalone replica cannot sign": Released(
        "GUARD DISABLED: this replica signs nothing, and it is the only one",
        formerly="FUSE BLOWN: nothing is signed any more",
    ),
    "GUARD DISABLED: this replica no longer accepts votes; the other replicas sign without it": Released(
        "GUARD DISABLED: this replica no longer approves signatures; the other replicas sign without it",
        formerly="FUSE BLOWN: this replica's guard answers nothing any more; the other replicas sign without it",
    ),
    "GUARD ROLLED BACK: it has lost votes that it accepted, and no longer counts toward the quorum": Released(
        "A GUARD WENT BACKWARDS: it forgot what it answered for, and is not counted any more"
    ),
    "two running processes have the same replica identity": Released(
        "two live processes use the identity of one replica"
    ),
    "a replica's guard is excluded from the quorum": Released("a replica's guard does not count"),
    "a replica sent an invalid signature share": Released("a replica gave a wrong signature share"),
    "cannot write the last issued signature to disk": Released("the last released signature could not be written"),
    "waiting for activation": Released("nothing is signed yet"),
    "cannot load this chain, so this replica does not sign for it": Released("nothing is signed for this chain here"),
    "cannot apply this chain's new settings; still signing with the previous ones": Released(
        "the new settings of this chain cannot be used yet: it is signed with the former ones"
    ),
    "the state file in this home cannot be used": Released("a state file was laid here that cannot be used"),
    "config.toml is invalid; the previous settings remain in effect": Released(
        "config.toml has a mistake: the replica goes on as before"
    ),
    "config.toml has changes that require a restart; restart one replica at a time": Released(
        "config.toml has changed: restart the replica, one machine after the other"
    ),
    "cannot open the control socket, so commands cannot reach this replica": Released(
        "commands do not work here: the control socket cannot be opened"
    ),
    "cannot serve the status page and metrics; retrying every few seconds": Released(
        "no status page and no metrics: trying again every few seconds"
    ),
    "exiting because of a limit or disk fault": Released("a limit ends this process"),
    "cannot read or write the election term file": Released("election file"),
    "the event loop reported an error": Released("the event loop complains"),
    "unhandled exception in a library": Released("an error in a library"),
    "loaded the consensus key": Released("consensus key read"),
    "stored the consensus key": Released("consensus key written"),
    "cannot store the fallback copy of the consensus key": Released("the consensus key has no fall-back"),
    "cannot read the fallback copy of the consensus key": Released("the fall-back cannot be read"),
    "cannot cache the public key": Released("the public key cannot be noted"),
    "the key store is unavailable, so this replica cannot sign": Released("nothing is signed here for now"),
    "cannot store the new key on this replica": Released("the new key cannot be stored here"),
    "cannot fetch the token issuer's keys; using the cached ones": Released("the last good keys still hold"),
    "cannot load the secrets file": Released("the secrets are not taken"),
    "the configuration file names a different developer; ignoring that developer's releases": Released(
        "the file names another developer, whose releases are not taken"
    ),
    "the configuration file has changed": Released("the file has changed"),
    "the configuration file is invalid; the previous version remains in effect": Released(
        "the changed file is not taken; the last good one still applies"
    ),
    "chain 31337 is for testing only: attestations are not verified, and the servers' keys are public": Released(
        "chain 31337 is for trials only: attestations are not checked, and the keys of the servers are public"
    ),
    "this key server is not in the configuration file, so it will not receive a share": Released(
        "this key server is not in the file and gets no share"
    ),
    "--p2p-private-key is ignored, because the other servers identify this one by a public test key": Released(
        "--p2p-private-key is not used: the others know this server by a public test key"
    ),
    "--threshold-override is below two thirds, so fewer key servers can collude to read every secret": Released(
        "--threshold-override is lower than two thirds: so few key servers together can read every secret"
    ),
    "--threshold-override is now in effect": Released("--threshold-override begins"),
    "--threshold-override is no longer in effect": Released("--threshold-override ends"),
    "the registry lists a different public key for this key server": Released(
        "the registry has another public key for this key server"
    ),
    "another key server refused a request": Released("another key server refuses"),
    "cannot query the registry": Released("the registry does not answer"),
    "another key server did not respond": Released("no answer"),
    "cannot apply the state file, because this replica has no active guard": Released(
        "a state file was laid where no guard answers"
    ),
    "the state file in this home was not applied to the guard": Released(
        "a state file was laid here that raises no guard"
    ),
    "exiting because of a bug; please report it": Released("a bug ends this process; please report it"),
    "cmkms is exiting": Released("cmkms ends"),
    "replacing the lost guard at an operator's request": Released("the lost guard is replaced, as an operator asked"),
    "rejected an unknown client on the peer port": Released("a stranger at the peer address"),
    "dropped a message because of a bug in cmkms; please report it": Released(
        "a message is dropped because of a bug in cmkms; please report it"
    ),
    "cannot listen for replicas; retrying": Released(
        "no replica can connect, because the relay cannot listen. It tries again"
    ),
    "cannot serve the relay's status and metrics; retrying": Released(
        "no status and no metrics, because the relay cannot listen. It tries again"
    ),
    "cannot write the history to disk": Released("the history could not be written"),
    "cannot write the list of key servers to disk": Released(
        "the list of key servers could not be written to the disk"
    ),
    "a replica responded late": Released("late answer"),
    "no replica signed the node's request": Released("no signature for the node"),
    "validator connected; responding to its requests again": Released(
        "validator connected: its requests are answered again"
    ),
    "cannot write the key shares to disk": Released("shares of a key could not be written"),
    "resharing failed": Released("no new shares"),
    "a key share is lost; the next renewal will replace it": Released(
        "a share is lost, the next renewal brings a new one"
    ),
    "resharing is waiting": Released("the shares of this key wait"),
    "renewing the key shares": Released("shares are renewed"),
    "this replica is not a member, so it serves no node": Released(
        "the others sign without this replica, and it serves no node",
        formerly="others sign without this replica, which serves no node",
    ),
}
"""The released names of each reworded event, by its current wording."""


def event_fields(wording: str) -> dict[str, str]:
    """Return the fields that identify an event in a JSON log."""
    if (released := RELEASED_EVENTS.get(wording)) is None:
        return {"event": wording}
    fields = {"event": released.event, "message": wording}
    if released.formerly:
        fields["formerly"] = released.formerly
    return fields


def search_terms(text: str) -> list[str]:
    """Return what to look up in the manual, best first, for text that may have been copied from `event`.

    That is the current wording of the event with exactly this name, then the text itself, and then the wording of
    each event whose released name contains the text or is part of it.
    """
    query = text.lower()
    exact_matches = []
    partial_matches = []
    for wording, released in RELEASED_EVENTS.items():
        names = [name.lower() for name in (released.event, released.formerly) if name]
        exact_matches += [wording for name in names if name == query]
        partial_matches += [wording for name in names if query in name or name in query]
    return [*exact_matches, text, *partial_matches]
