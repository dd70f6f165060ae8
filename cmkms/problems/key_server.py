"""Problems reported by a key server for application secrets.

They appear on its public status page, so they must never name an application.
"""

from datetime import UTC, datetime

from cmkms.problems.problem import Problem


class KeyServerProblem(Problem, frozen=True):
    """A problem with a key server or its master key."""

    code = "key-server"


# ------------------------------------------------------------------------------------------------------- the master key


class ServerNotListed(KeyServerProblem, frozen=True):
    message = "this key server will receive a share once every other server's configuration lists it"


class LocalFileDiffers(KeyServerProblem, frozen=True):
    message = "the configuration of key server {me} lists {servers}"

    me: str
    servers: tuple[str, ...]


class ServerLists(KeyServerProblem, frozen=True):
    message = "key server {server} lists {servers}"

    server: str
    servers: tuple[str, ...]


class FilesDiffer(KeyServerProblem, frozen=True):
    message = "{lists}; copy the same file to all key servers"

    lists: tuple[Problem, ...]


class OverrideDiffers(KeyServerProblem, frozen=True):
    message = "its threshold is {threshold}, not {proposed}; start all key servers with the same --threshold-override"

    threshold: int
    proposed: int


class ShareLimitReached(KeyServerProblem, frozen=True):
    message = "it has reached its limit of unconfirmed shares; restart that server"


class TooFewVouch(KeyServerProblem, frozen=True):
    message = "it has no key yet, and accepts one only from at least half of the servers, not just from {dealers}"

    dealers: tuple[str, ...]


class KeyScheduled(KeyServerProblem, frozen=True):
    message = "the key will be generated at {time:%Y-%m-%d %H:%M:%S} UTC; use --dkg-at 0 to generate it immediately"

    at: float

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.at, UTC)


class KeyMayExist(KeyServerProblem, frozen=True):
    code = "kms-key-may-exist"
    message = (
        "no master key is generated, because one seems to exist: {sign}. Keep the old disks, and list their servers "
        "again. If this is a new service, {way_out}"
    )

    sign: str
    way_out: str


class AllSharesLost(KeyServerProblem, frozen=True):
    message = (
        "the master key is lost: no server has a share, and no secret can be decrypted unless a lost disk is recovered"
    )


class KeyLost(KeyServerProblem, frozen=True):
    message = (
        "the master key is lost: {threshold} shares are needed, and only those of {holders} remain; no secret can be "
        "decrypted unless a lost disk is recovered"
    )

    threshold: int
    holders: tuple[str, ...]


class KeyRecoverable(KeyLost, frozen=True):
    message = (
        "the master key is lost: {threshold} shares are needed, and only those of {holders} remain; restore it with "
        "`cmkms kms-server recover`"
    )


# ----------------------------------------------------------------------------------------------------------- its backup


class NoRecoveryKey(KeyServerProblem, frozen=True):
    code = "kms-no-backup"
    message = (
        "the key server accepts no publication without a backup, and it has no recovery key; its operator must run "
        "`cmkms kms-server entry` again, or the operators must set `recovery` in the configuration file"
    )


class TooFewCopies(KeyServerProblem, frozen=True):
    code = "kms-no-backup"
    message = (
        "the key server accepts no publication without a backup, and its disk has too few of the shares; if this "
        "lasts, the operators must check that every server is online and has a share and a recovery key"
    )


# -------------------------------------------------------------------------------- degraded, but still holding its share


class FileRejected(KeyServerProblem, frozen=True):
    message = "a change to its configuration file was rejected (see the log)"


class FileHasReleases(KeyServerProblem, frozen=True):
    message = "its configuration file has releases, which it ignores and which would keep it from restarting"


class NoDevelopersTable(KeyServerProblem, frozen=True):
    message = "it serves no application, because its configuration file has no [developers] table"


class DeveloperKeyChanged(KeyServerProblem, frozen=True):
    message = "a developer's key has changed in the configuration file (see the log)"


class PublicationsMissing(KeyServerProblem, frozen=True):
    message = "it lacks published releases that other key servers have (see the log)"


class DiskNotWritable(KeyServerProblem, frozen=True):
    message = "its disk is not writable"


class RegistryUnreachable(KeyServerProblem, frozen=True):
    message = "the registry is not responding; the last known list of key servers is still in use"


class IssuerKeysStale(KeyServerProblem, frozen=True):
    message = "the token issuer's keys cannot be fetched; the last known keys are still in use"


class IssuerKeysMissing(KeyServerProblem, frozen=True):
    message = "it refuses every token, because it could not fetch the token issuer's keys (see the log)"


class CatchingUp(KeyServerProblem, frozen=True):
    message = "it has just started, and holds requests while it catches up with the other key servers"


class Ongoing(KeyServerProblem, frozen=True):
    message = "{problem}, since {since:%Y-%m-%d %H:%M} UTC"

    problem: Problem
    since: datetime


class Degraded(KeyServerProblem, frozen=True):
    message = "{problems}"

    problems: tuple[Problem, ...]
