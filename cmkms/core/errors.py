"""The exception hierarchy of cmkms, grouped by who has to act.

A message names the file, key or peer involved, the problem and the next step. Messages never contain key material.
"""

from collections.abc import Callable
from enum import Enum
from functools import wraps

from msgspec import Struct


class CmkmsError(Exception):
    """Base class for all errors that cmkms raises deliberately."""


class OperatorError(CmkmsError):
    """A missing or invalid file, flag or command that the operator must fix. The CLI exits with status 2."""


class ConfigError(OperatorError):
    """An invalid configuration value. The message gives its source, its key and what was expected."""


class SecretFileError(OperatorError):
    """A secret file cannot be trusted because its mode, owner, type or contents are wrong."""


class CredentialError(OperatorError):
    """A PIN or secret was rejected. Do not simply retry, because a few failed attempts lock out all of its users."""


class AlreadyThereError(OperatorError):
    """A key, or another file that must never be overwritten, already exists."""

    def __init__(self, location: object) -> None:
        message = f"{location} already exists and will not be overwritten"
        super().__init__(f"{message}; move it out of the way if you want to replace it")


class UnavailableError(CmkmsError):
    """A resource is temporarily busy or unreachable. The CLI exits with status 1 so that a supervisor retries."""


class RefusedError(UnavailableError):
    """A key store denied access, perhaps temporarily: a locked-out role looks like a role with no policy."""


class TryAgainError(UnavailableError):
    """A replica cannot carry out an operator's request yet. The request may be repeated."""


class PeerError(CmkmsError):
    """The remote end of a connection violated the protocol. Only that connection is closed."""


class DiskError(CmkmsError):
    """A safety-critical disk operation failed. A guard whose own file is affected is disabled."""


class BrokenInvariantError(CmkmsError):
    """A bug in cmkms. The process exits and its supervisor restarts it."""


class GuardBugError(Exception):
    """A bug interrupted a guard, so its memory may differ from its file. The process must exit.

    This is not a `CmkmsError`, so that no handler of routine failures swallows it.
    """


class GuardInvariantError(GuardBugError, BrokenInvariantError):
    """A guard found one of its own invariants broken."""


def updates_guard[**P, R](*refusals: type[Exception]) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Decorate a guard's method so that any exception but a `CmkmsError` or `refusals` becomes a `GuardBugError`."""

    def decorate(method: Callable[P, R]) -> Callable[P, R]:
        @wraps(method)
        def update(*args: P.args, **kwargs: P.kwargs) -> R:
            try:
                return method(*args, **kwargs)
            except Exception as error:
                if isinstance(error, (CmkmsError, GuardBugError, *refusals)):
                    raise
                raise GuardBugError(f"{type(error).__name__} in {method.__qualname__}") from error

        return update

    return decorate


class Defect(Struct, frozen=True):
    """The result of a failed check, for callers that decide for themselves whether to raise."""

    kind: Enum
    """The check that failed. Its value is the message template."""
    values: tuple[object, ...] = ()
    """The template's positional arguments."""

    def __str__(self) -> str:
        return str(self.kind.value).format(*self.values)
