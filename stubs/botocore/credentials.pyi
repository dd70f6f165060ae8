class ReadOnlyCredentials:
    access_key: str
    secret_key: str
    token: str | None

class Credentials:
    access_key: str
    secret_key: str
    token: str | None
    def __init__(self, access_key: str, secret_key: str) -> None: ...
    def get_frozen_credentials(self) -> ReadOnlyCredentials: ...

class CredentialResolver:
    def __init__(self, providers: list[object]) -> None: ...

class RefreshableCredentials(Credentials):
    def refresh_needed(self, refresh_in: int) -> bool: ...
