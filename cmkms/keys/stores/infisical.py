"""Keys in Infisical, or in the Lux KMS versions that were forked from it. Each secret holds a key file on one line.

We use the same API as Infisical's SDKs: `/api/v3/secrets/raw`, with Universal Auth for the login. The server marks that
endpoint as deprecated (`backend/src/server/routes/v3/deprecated-secret-router.ts`).
"""

from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from cmkms.core.errors import AlreadyThereError, OperatorError, RefusedError
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.credentials import Issued
from cmkms.keys.stores.store import LockoutError, MissingKeyError, StoreTable, TextStore
from cmkms.keys.stores.store_client import Login, StoreClient, lifetime_of


class Infisical(TextStore):
    """Reads and writes secrets, configured by the `[infisical]` table."""

    def __init__(self, table: StoreTable) -> None:
        self._table = table
        self._client = CONNECTIONS.get(
            table, lambda _: StoreClient(table, "site_url", "/api", self._log_in, RefusedError)
        )
        self._location = {
            "workspaceId": table.require("project_id"),
            "environment": table.require("environment"),
            "secretPath": table.require("secret_path"),
        }

    def read(self, name: str) -> bytes:
        # Disable expansion, in case the value looks like a secret reference.
        options = {"type": "shared", "expandSecretReferences": "false", "include_imports": "false"}
        status, answer = self._call("GET", name, query=self._location | options)
        match answer:
            case {"secret": {"secretValueHidden": True}}:
                raise OperatorError(
                    f"{self._client.name}: access to the value of {name} was denied; grant the identity permission to "
                    "read it"
                )
            case {"secret": {"secretValue": str(value)}}:
                return value.encode()
            case _:
                where = ", ".join(
                    f"{key} {self._table.get(key)}" for key in ("project_id", "environment", "secret_path")
                )
                raise MissingKeyError(
                    f"infisical:{name}: no such secret (status {status}) in {where}; check these three settings"
                )

    def create_secret(self, name: str, secret: str) -> None:
        if self._exists(name):
            raise AlreadyThereError(f"infisical:{name}")
        value = {"type": "shared", "secretValue": secret, "skipMultilineEncoding": True}
        status, answer = self._call("POST", name, body=self._location | value)
        if "approval" in answer:
            raise OperatorError(
                f"infisical:{name}: not written yet, because the project requires an approval; approve the change in "
                "Infisical, then run the same command again"
            )
        # Status 400 means either that someone else has just created the secret, or that the name is not allowed.
        if status == HTTPStatus.BAD_REQUEST:
            if self._exists(name):
                raise AlreadyThereError(f"infisical:{name}")
            hint = f"if it requires uppercase names, try infisical:{name.upper()}"
            raise OperatorError(f"infisical:{name}: the project rejected the secret (status {status}); {hint}")
        if status != HTTPStatus.OK:
            raise OperatorError(f"cannot write infisical:{name} (status {status}); check that the folder exists")

    def _exists(self, name: str) -> bool:
        status, _ = self._call("GET", name, query=self._location)
        return status == HTTPStatus.OK

    def _call(
        self, method: str, name: str, *, query: dict[str, str] | None = None, body: Any = None
    ) -> tuple[int, dict[str, Any]]:
        path = f"/v3/secrets/raw/{quote(name, safe='')}"
        denied = "its identity is not a member of the project"
        return self._client.ask(method, path, name, denied, query=query, body=body)

    def _log_in(self, client: StoreClient) -> Login:
        """Use the configured token, or else log in with the client ID and secret. A rejected secret is recorded."""
        if configured_token := self._table.secret("token"):
            return Issued({"Authorization": f"Bearer {configured_token}"}, lifetime=None)
        client_id = self._table.require("client_id")
        secret = self._table.secret("client_secret")
        client.rejections.check(secret)
        identity = {"clientId": client_id, "clientSecret": secret}
        status, answer = client.call("POST", "/v1/auth/universal-auth/login", headers={}, body=identity)
        if status == HTTPStatus.NOT_FOUND:
            raise OperatorError(
                f"{client.name}: this is not an Infisical server (the Go version of Lux KMS is not compatible)"
            )
        token = answer.get("accessToken")
        if status != HTTPStatus.OK or not isinstance(token, str):
            reason = (
                f"{client.name}: access denied: the identity was rejected (status {status}); check client_id and "
                "client_secret, and whether the identity is locked out"
            )
            # A wrong secret and a locked identity get the same status, so only the message tells them apart (see
            # `login` in Infisical's `backend/src/services/identity-ua/identity-ua-service.ts`).
            if status == HTTPStatus.UNAUTHORIZED and "temporarily locked" not in str(answer.get("message")):
                raise client.rejections.reject(secret, reason)
            raise LockoutError(reason)
        client.rejections.clear()
        log_out = partial(client.call, "POST", "/v1/auth/token/revoke", headers={}, body={"accessToken": token})
        return Issued({"Authorization": f"Bearer {token}"}, lifetime_of(answer.get("expiresIn")), log_out)
