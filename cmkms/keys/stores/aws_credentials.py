"""Obtain AWS credentials from `config.toml` or from any of botocore's sources.

botocore would renew credentials inside each request during their last 15 minutes, and discard valid ones if that failed
in the last 10. We therefore take a snapshot, and leave the renewal to `Credentials`.
"""

import shutil
import threading
from bisect import bisect_left
from typing import Final, NamedTuple, Self

from botocore.config import Config
from botocore.credentials import CredentialResolver, Credentials, RefreshableCredentials
from botocore.exceptions import NoCredentialsError
from botocore.loaders import Loader
from botocore.session import Session

from cmkms.keys.stores.credentials import LOGIN_SECONDS, Issued
from cmkms.keys.stores.store import StoreTable

_LOADER: Final = Loader()
"""Shared by all sessions, each of which would otherwise parse and keep its own copy of the API models."""
_ISSUER_CONFIG: Final = Config(connect_timeout=2, read_timeout=5, retries={"mode": "standard", "total_max_attempts": 2})
"""The limits for STS and SSO. With botocore's defaults, one login could take five minutes."""
_MAX_LIFETIME_SECONDS: Final = 36 * 3600
"""The longest session that STS grants."""


class AccessKey(NamedTuple):
    """A snapshot of AWS credentials. Only temporary ones have a session token."""

    id: str
    secret: str
    token: str | None

    def __repr__(self) -> str:
        return f"AccessKey({self.id})"


class ThreadAccessKey(threading.local, Credentials):
    """The credentials with which a botocore client signs this thread's requests, and their provider."""

    METHOD: Final = "cmkms"

    def __init__(self) -> None:
        Credentials.__init__(self, "", "")

    def use_in(self, session: Session) -> None:
        """Keep `session` from looking for credentials itself."""
        resolver = CredentialResolver([self])  # type: ignore[list-item]  # It uses only `METHOD` and `load`.
        session.register_component("credential_provider", resolver)

    def set(self, key: AccessKey) -> None:
        self.access_key, self.secret_key, self.token = key

    def load(self) -> Self:
        return self


def new_session(table: StoreTable) -> Session:
    """Return a botocore session, which reads the AWS configuration files afresh."""
    session = Session(profile=table.get("profile") or None)
    session.register_component("data_loader", _LOADER)
    return session


def fetch(table: StoreTable, region: str) -> Issued[AccessKey]:
    """Obtain new credentials. Raises `OperatorError`, or whatever botocore's credential providers raise."""
    if table.get("access_key_id") or table.get("secret_access_key"):
        table.require("secret_access_key")  # Unlike `secret`, this raises an error if it is missing.
        key = AccessKey(table.require("access_key_id"), table.secret("secret_access_key"), token=None)
        return Issued(key, lifetime=None)
    session = new_session(table)
    session.set_config_variable("region", region)
    session.set_default_client_config(_ISSUER_CONFIG)
    _limit_credential_processes(session)
    credentials = session.get_credentials()
    if credentials is None:
        raise NoCredentialsError
    frozen = credentials.get_frozen_credentials()
    key = AccessKey(frozen.access_key, frozen.secret_key, frozen.token)  # type: ignore[arg-type]  # Both are loaded.
    return Issued(key, _lifetime(credentials))


def _limit_credential_processes(session: Session) -> None:
    """Wrap each profile's `credential_process` in `timeout`, so that it is killed at the login deadline.

    botocore would wait for it forever, so hung processes would pile up.
    """
    if timeout_program := shutil.which("timeout"):
        for profile in session.full_config["profiles"].values():
            if command := profile.get("credential_process"):
                profile["credential_process"] = f"{timeout_program} -s KILL {LOGIN_SECONDS:g} {command}"


def _lifetime(credentials: object) -> float | None:
    """Return the seconds until credentials expire, or None if they do not."""
    if not isinstance(credentials, RefreshableCredentials):
        return None
    # botocore does not expose the expiry, but `refresh_needed(n)` tells whether it is less than n seconds away. So do a
    # binary search for the smallest such n.
    seconds = bisect_left(range(_MAX_LIFETIME_SECONDS), x=True, key=credentials.refresh_needed)
    return max(1, seconds)  # A lifetime of 0 would mean unlimited.
