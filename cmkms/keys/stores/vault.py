"""Keys in the KV version 2 engine of HashiCorp Vault or OpenBao, stored as `vault kv put` would store a key file.

See secret/kv/kv-v2 at https://developer.hashicorp.com/vault/api-docs, and auth/approle, auth/jwt and auth/kubernetes
for the login methods.
"""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from cmkms.core.errors import (
    AlreadyThereError,
    ConfigError,
    CredentialError,
    OperatorError,
    RefusedError,
)
from cmkms.core.files import read_bounded
from cmkms.keys.file import encode_key
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.credentials import Issued
from cmkms.keys.stores.store import LockoutError, MissingKeyError, StoreTable, TextStore
from cmkms.keys.stores.store_client import Login, StoreClient, lifetime_of
from cmkms.keys.stores.vault_client import MAY_LAG, VaultClient, rank_servers
from cmkms.keys.types import WholeKey

_REPLICATION_SECONDS: Final = 1.0
"""How long a new secret ID may take to replicate to a standby."""
_MAX_JWT_BYTES: Final = 16 * 1024


def vault_client(table: StoreTable) -> VaultClient:
    """Return the client that both engines share, which logs in as configured in the `[vault]` table."""
    return CONNECTIONS.get(table, lambda _: VaultClient(table, "addr", "/v1", partial(_log_in, table), CredentialError))


class Vault(TextStore):
    """Reads and writes secrets, configured by the `[vault]` table. Names are `MOUNT/PATH`."""

    def __init__(self, table: StoreTable) -> None:
        self._mount = table.get("mount").strip("/")
        self._client = vault_client(table)

    def read(self, name: str) -> bytes:
        """Return the secret as a key file or, if it has a single text field, that field's value."""
        status, answer = self._call("GET", name)
        match answer:
            case {"data": {"data": {"priv_key": _} as key_file}}:
                return json.dumps(key_file).encode()
            case {"data": {"data": dict(fields)}}:
                values = list(fields.values())
                if len(values) == 1 and isinstance(values[0], str):
                    return values[0].encode()
                raise OperatorError(
                    f"vault:{name} is neither a key file nor a single field; store a key file there with: vault kv "
                    f"put {name} @priv_validator_key.json"
                )
            case _:
                _refuse_deleted(name, answer)
                raise self._client.missing_key(
                    f"vault:{name}: no such secret (status {status}); expected MOUNT/PATH in a KV version 2 engine, "
                    "as for `vault kv get`, without data/"
                )

    def create(self, name: str, key: WholeKey) -> None:
        self._create(name, json.loads(encode_key(key)))

    def create_secret(self, name: str, secret: str) -> None:
        self._create(name, {"passphrase": secret})

    def _create(self, name: str, fields: dict[str, Any]) -> None:
        # Check first. If the secret exists and the policy lacks `update`, the write would only report a denial.
        status, answer = self._call("GET", name)
        if status == HTTPStatus.OK:
            raise AlreadyThereError(f"vault:{name}")
        _refuse_deleted(name, answer)
        self._check_engine(name)
        # With check-and-set 0, the write succeeds only if no version has ever existed.
        status, _ = self._call("POST", name, {"options": {"cas": 0}, "data": fields})
        if status == HTTPStatus.BAD_REQUEST:
            raise AlreadyThereError(f"vault:{name}")
        if status != HTTPStatus.OK:
            raise OperatorError(f"cannot write vault:{name} (status {status}); check that the KV engine exists")

    def _check_engine(self, name: str) -> None:
        """Check the engine version as `vault kv` does. Version 1 would accept the key but not return it."""
        mount, path = self._mount_and_path(name)
        denial_hint = f"no policy covers {mount}/, or nothing is mounted there"
        _, answer = self._client.ask("GET", f"/sys/internal/ui/mounts/{quote(mount)}/{quote(path)}", name, denial_hint)
        match answer:
            case {"data": {"type": "kv", "options": {"version": "2"}}}:
                return
            case _:
                raise OperatorError(
                    f"vault:{name}: nothing was written, because {mount}/ is not a KV version 2 engine; upgrade it "
                    f"with: vault kv enable-versioning {mount}"
                )

    def _call(self, method: str, name: str, body: Any = None) -> tuple[int, dict[str, Any]]:
        mount, path = self._mount_and_path(name)
        verb = "read" if method == "GET" else "create"
        denial_hint = f"no policy allows it to {verb} {mount}/data/{path}"
        return self._client.ask(method, f"/{quote(mount)}/data/{quote(path)}", name, denial_hint, body=body)

    def _mount_and_path(self, name: str) -> tuple[str, str]:
        """Return the mount and the path. Only a configured mount may contain slashes."""
        mount, _, path = name.partition("/")
        if self._mount and name.startswith(f"{self._mount}/"):
            mount = self._mount
            path = name.removeprefix(f"{self._mount}/")
        if not mount or not path or "//" in name:
            raise ConfigError(f"vault:{name}: expected vault:MOUNT/PATH, such as vault:secret/validator")
        return mount, path


def _refuse_deleted(name: str, answer: Mapping[str, Any]) -> None:
    """Raise `MissingKeyError` for a deleted secret, whose name can be neither read nor reused.

    `undelete` reverses `delete`, but nothing reverses `destroy` (see secret/kv/kv-v2 in Vault's API documentation).
    """
    match answer:
        case {"data": {"metadata": {"version": int(version), "destroyed": True}}}:
            lost = f"vault:{name}: version {version} was destroyed and cannot be restored"
            raise MissingKeyError(f"{lost}; write the key again from your backup with: vault kv put {name} @KEYFILE")
        case {"data": {"metadata": {"version": int(version)}}}:
            remedy = f"restore it with: vault kv undelete -versions={version} {name}"
            raise MissingKeyError(
                f"vault:{name} has been deleted; {remedy}, or remove it permanently with: "
                f"vault kv metadata delete {name}"
            )


def _log_in(table: StoreTable, client: StoreClient) -> Login:
    """Return the headers for requests, with a configured token, one from a new login, or else none."""
    headers = {"X-Vault-Request": "true"}
    if namespace := table.get("namespace"):
        headers["X-Vault-Namespace"] = namespace
    if configured_token := table.secret("token"):
        return Issued(headers | {"X-Vault-Token": configured_token}, lifetime=None)
    if new_token := _new_token(table, client, headers):
        headers["X-Vault-Token"] = new_token.secret
        log_out = partial(client.call, "POST", "/auth/token/revoke-self", headers=headers)
        return Issued(headers, new_token.lifetime, log_out)
    # Vault Agent and Vault Proxy can add their own token to a request that has none. See `use_auto_auth_token` at
    # https://developer.hashicorp.com/vault/docs/agent-and-proxy/proxy/apiproxy.
    client.refusal_hint = "[vault] has no token, role or role_id and no agent at that address provides auto-auth"
    return Issued(headers, lifetime=None)


def _new_token(table: StoreTable, client: StoreClient, headers: Mapping[str, str]) -> Issued[str] | None:
    """Log in with the first configured method, or return None if there is none."""
    if role := table.get("role"):
        return _log_in_by_jwt(table, client, headers, role)
    if table.get("role_id") or table.get("secret_id"):
        return _log_in_by_approle(table, client, headers)
    return _log_in_by_certificate(table, client, headers) if table.get("client_cert") else None


def _log_in_by_approle(table: StoreTable, client: StoreClient, headers: Mapping[str, str]) -> Issued[str]:
    """Log in with a secret ID, at the active server if possible. Five failures lock the role for 15 minutes.

    See https://developer.hashicorp.com/vault/docs/concepts/user-lockout.
    """
    path = f"/auth/{_mount(table, 'approle')}/login"
    role = table.require("role_id")
    secret = table.secret("secret_id")
    client.rejections.check(secret)
    _wait_for_replication(table)
    servers = rank_servers(client)
    urls = client.rejections.permitted(secret, servers)
    url, status, answer = client.call_at(
        urls, "POST", path, headers=headers, body={"role_id": role, "secret_id": secret}
    )
    if token := _token_from(answer):
        client.rejections.clear()
        return token
    client.prefer(url)  # This also makes the error name the server that refused.
    if status == HTTPStatus.BAD_REQUEST:
        denial = f"access denied: the AppRole login was rejected (status {status})"
        reason = f"{client.name}: {denial}; check role_id, and whether secret_id is still valid"
        standby = servers[url]
        if standby:
            reason += f". {MAY_LAG}"
        raise client.rejections.reject(secret, reason, standby)
    raise LockoutError(_describe_denial(client, path, status, "the role is temporarily locked out"))


def _wait_for_replication(table: StoreTable) -> None:
    """If the secret ID's file has only just been written, give the standbys a moment to learn of it.

    A standby might otherwise reject it, and only a few rejections lock the role.
    """
    form, _, name = table.get("secret_id").partition(":")
    if form != "file":
        return
    with suppress(OSError):
        age = time.time() - (table.home / name).stat().st_mtime
        if 0 <= age < _REPLICATION_SECONDS:
            time.sleep(_REPLICATION_SECONDS - age)


def _log_in_by_certificate(table: StoreTable, client: StoreClient, headers: Mapping[str, str]) -> Issued[str] | None:
    """Log in with the client certificate. Return None if Vault does not recognize it or has no such auth method."""
    _, answer = client.call("POST", f"/auth/{_mount(table, 'cert')}/login", headers=headers, body={})
    return _token_from(answer)


def _log_in_by_jwt(table: StoreTable, client: StoreClient, headers: Mapping[str, str], role: str) -> Issued[str]:
    """Log in with a JWT that another service, such as Kubernetes, keeps in a file."""
    file = table.path("jwt_file")
    path = f"/auth/{_mount(table, 'kubernetes')}/login"
    try:
        jwt = read_bounded(file, _MAX_JWT_BYTES).decode(errors="replace").strip() if file else ""
    except FileNotFoundError:
        raise ConfigError(
            f"[{table.store}] jwt_file: {file}: no such file; set it to the file that contains the token"
        ) from None
    status, answer = client.call("POST", path, headers=headers, body={"role": role, "jwt": jwt})
    if token := _token_from(answer):
        return token
    raise RefusedError(
        _describe_denial(client, path, status, f"the token in {file} is not accepted for the role {role}")
    )


def _mount(table: StoreTable, default: str) -> str:
    return quote(table.get("auth_mount").strip("/") or default)


def _token_from(answer: Mapping[str, Any]) -> Issued[str] | None:
    match answer:
        case {"auth": {"client_token": str(token)} as auth}:
            return Issued(token, lifetime_of(auth.get("lease_duration")))
        case _:
            return None


def _describe_denial(client: StoreClient, path: str, status: int, reason: str) -> str:
    return f"{client.name}: access denied: either {reason}, or {path} does not exist (status {status})"
