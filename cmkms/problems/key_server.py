"""Problems of a key server for application secrets.

They appear on its public status page, so none of them may name an application.
"""

from __future__ import annotations

from datetime import UTC, datetime

from cmkms.problems.problem import Problem


class KeyServerProblem(Problem, frozen=True):
    """A problem of a key server or of its master key."""

    code = "key-server"


# ------------------------------------------------------------------------------------------------------- the master key


class ServerNotListed(KeyServerProblem, frozen=True):
    message = "this key server gets a share when the files of all others list it"


class LocalFileDiffers(KeyServerProblem, frozen=True):
    message = "the file of key server {me} lists {servers}"

    me: str
    servers: tuple[str, ...]


class ServerLists(KeyServerProblem, frozen=True):
    message = "key server {server} lists {servers}"

    server: str
    servers: tuple[str, ...]


class FilesDiffer(KeyServerProblem, frozen=True):
    message = "{lists}: copy the same file to all key servers"

    lists: tuple[Problem, ...]


class OverrideDiffers(KeyServerProblem, frozen=True):
    message = "there {threshold} open a key, not {proposed}: start all key servers with the same --threshold-override"

    threshold: int
    proposed: int


class ShareLimitReached(KeyServerProblem, frozen=True):
    message = "it has more new shares than it keeps: restart that server"


class TooFewVouch(KeyServerProblem, frozen=True):
    message = "it has no key yet, and takes one only if at least half have it, not {dealers} alone"

    dealers: tuple[str, ...]


class KeyScheduled(KeyServerProblem, frozen=True):
    message = "the key is made at {time:%Y-%m-%d %H:%M:%S} UTC; with --dkg-at 0 it is made at once"

    at: float

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.at, UTC)


class AllSharesLost(KeyServerProblem, frozen=True):
    message = "the master key is lost: nobody has a share of it, and no secret opens unless a lost disk is found"


class KeyLost(KeyServerProblem, frozen=True):
    message = (
        "the master key is lost: it takes {threshold} shares, and only those of {holders} are left; find a lost disk, "
        "or no secret ever opens"
    )

    threshold: int
    holders: tuple[str, ...]


class KeyRecoverable(KeyServerProblem, frozen=True):
    message = (
        "the master key is lost: it takes {threshold} shares, and only those of {holders} are left; "
        "`cmkms kms-server recover` brings it back"
    )

    threshold: int
    holders: tuple[str, ...]


# ---------------------------------------------------------------------------------- while applications are still served


class FileRejected(KeyServerProblem, frozen=True):
    message = "its configuration file was changed and is not taken (the log shows why)"


class DeveloperKeyChanged(KeyServerProblem, frozen=True):
    message = "a developer has another key in the file than before (the log shows whose)"


class DiskNotWritable(KeyServerProblem, frozen=True):
    message = "its disk cannot be written"


class RegistryUnreachable(KeyServerProblem, frozen=True):
    message = "the registry does not answer; the last list of key servers still applies"


class IssuerKeysStale(KeyServerProblem, frozen=True):
    message = "the token issuer's keys cannot be read, and the last good ones hold"


class Ongoing(KeyServerProblem, frozen=True):
    message = "{problem}, since {since:%Y-%m-%d %H:%M} UTC"

    problem: Problem
    since: datetime


class Degraded(KeyServerProblem, frozen=True):
    message = "{problems}"

    problems: tuple[Problem, ...]
