"""`cmkms kms-client`: commands for applications that use secrets, and for their developers.

Requires the `cmkms[secrets]` extra.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Final

import typer
from msgspec.structs import replace
from nacl.exceptions import CryptoError
from nacl.signing import VerifyKey

from cmkms.cli.commands.secrets.key_servers import KeyServers, setting
from cmkms.cli.options import argument, duration_flag, flag, takes
from cmkms.cli.terminal import printable
from cmkms.config.files import read_text_file
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.monitoring.times import rfc3339
from cmkms.secrets.access import merge_by_server
from cmkms.secrets.client import KMSClient, confidential_space
from cmkms.secrets.developers import hand_over as signed_hand_over
from cmkms.secrets.encoding import from_base64, to_base64
from cmkms.secrets.environment import check_variables, read_environment, refuse_references
from cmkms.secrets.key_files import read_key
from cmkms.secrets.migration import Migration
from cmkms.secrets.publications import MAX_PUBLICATION_BYTES
from cmkms.secrets.releases import ReleaseFile
from cmkms.secrets.toml_tables import read_table

kms_client = typer.Typer()

_PASS_THROUGH_OPTIONS: Final = {"ignore_unknown_options": True, "allow_interspersed_args": False}
"""Click settings that pass every option after the program's name through to the program."""
_START_SECONDS: Final = 120.0
"""How long to wait for the key servers at startup. Giving up sooner would only cause a restart loop."""
_NOT_FOUND: Final = 127
"""The exit code that shells use for a program that does not exist."""
_NOT_EXECUTABLE: Final = 126
"""The exit code that shells use for a program that cannot be run."""

_Pubkey = Annotated[str, flag("--pubkey HEX", "Expected master public key, if known.")]
_AppId = Annotated[str, flag("--app-id ID", "Application ID.")]
_OutputFile = Annotated[Path | None, flag("--output, -o FILE", "Output file. Default: standard output.")]
_DeveloperKey = Annotated[Path, flag("--key-file FILE", "The developer's private key (PEM, Ed25519).")]


class _Application(KeyServers, kw_only=True):
    """The options that identify and authenticate the application on this host."""

    app_id: _AppId
    image_digest: Annotated[
        str,
        setting("--image-digest DIGEST", "Digest of this image. Secrets released for a different image are rejected."),
    ] = ""
    key_file: Annotated[
        Path | None, setting("--key-file FILE", "Private key that the release authorizes (PEM, Ed25519).")
    ] = None
    audience: Annotated[
        str, setting("--audience TEXT", "Audience of the Google Confidential Space attestation token.")
    ] = ""
    pubkey: _Pubkey = ""

    def authenticated_client(self) -> KMSClient:
        """Return a client that authenticates to the key servers as this application."""
        key = read_key(self.key_file) if self.key_file else None
        attest = confidential_space(self.audience) if self.audience else None
        return self.client(pubkey=self.pubkey, key=key, attest=attest)

    def environment(self, client: KMSClient) -> dict[str, str]:
        """Fetch the application's secrets and return the environment to run it with."""
        secrets = client.retrieve_secrets(self.app_id, self.image_digest)
        check_variables(secrets.public_env)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("KMS_")}
        return inherited | {**secrets.public_env} | read_environment(secrets.env)


@kms_client.command(name="run", context_settings=_PASS_THROUGH_OPTIONS)
@takes(_Application)
def run_(
    application: _Application,
    program: Annotated[list[str], argument("PROGRAM [ARG]...", "Program to run, with its arguments.")],
) -> None:
    """Run a program with its secrets as environment variables.

    The secrets must be NAME=VALUE lines or a JSON object. The program replaces this process, so it receives signals
    directly and determines the exit code. KMS_* variables are removed from its environment.
    """
    client = application.authenticated_client()
    client.patience = _START_SECONDS
    environment = application.environment(client)
    try:
        os.execvpe(program[0], program, environment)  # noqa: S606
    except OSError as error:
        typer.echo(f"cmkms: {printable(program[0])}: {error.strerror}", err=True)
        raise typer.Exit(_NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE) from None


@kms_client.command(context_settings=_PASS_THROUGH_OPTIONS)
@takes(_Application)
def watch(
    application: _Application,
    program: Annotated[list[str], argument("PROGRAM [ARG]...", "Program to run after each change.")],
    seconds: Annotated[float, duration_flag("--every", "Polling interval.", minimum=5)] = 60,
) -> None:
    """Run a program whenever the secrets change.

    The program receives the new secrets as environment variables, and can reload or restart your application.
    """
    client = application.authenticated_client()
    previous = None
    while True:
        try:
            current = application.environment(client)
        except CmkmsError as error:
            typer.echo(f"cmkms: {printable(str(error))}", err=True)
        else:
            if previous is not None and current != previous:
                subprocess.run(program, env=current, check=False)  # noqa: S603 - the operator supplies the command
            previous = current
        time.sleep(seconds)


@kms_client.command()
@takes(KeyServers)
def get_pubkey(servers: KeyServers) -> None:
    """Print the master public key.

    A threshold of key servers must agree on it.
    """
    typer.echo(servers.client().get_pubkey().hex())


@kms_client.command(name="encrypt")
@takes(KeyServers)
def encrypt_(
    servers: KeyServers,
    app_id: _AppId,
    data: Annotated[str | None, flag("--data TEXT", "Data to encrypt. Default: standard input.")] = None,
    pubkey: _Pubkey = "",
    output: _OutputFile = None,
) -> None:
    """Encrypt data for an application.

    The output can be used as `encrypted_env` in a release.
    """
    client = servers.client(pubkey=pubkey)
    secret = sys.stdin.buffer.read() if data is None else os.fsencode(data)
    refuse_references(secret)
    _write(output, client.encrypt(app_id, secret).encode() + b"\n")


@kms_client.command()
@takes(KeyServers, without=("config",))
def migrate(
    servers: KeyServers,
    config: Annotated[Path, argument("FILE", "The key servers' configuration file, with its releases.")],
    key_file: _DeveloperKey,
    output: Annotated[Path | None, flag("--output, -o FILE", "Where to write the file without the releases.")] = None,
) -> None:
    """Publish the releases that a configuration file still holds.

    Reuses their ciphertexts, and never replaces a publication that is in effect. With --output, the key also becomes
    the developer of every application that has none, and the command waits until the key servers have the new file.
    """
    client = replace(servers, config=config).client()
    Migration(config, read_key(key_file), client, say=lambda line: typer.echo(printable(line))).run(output)


@kms_client.command()
@takes(KeyServers)
def release(
    servers: KeyServers,
    releases: Annotated[Path, argument("FILE", "TOML file with a [[release]] table for each image.")],
    key_file: _DeveloperKey,
    env: Annotated[Path | None, flag("--env FILE", "Plaintext secrets to encrypt for all of these releases.")] = None,
    remove: Annotated[
        list[str] | None, flag("--remove NAME", "A published secret that may be dropped, or '*' for any. Repeatable.")
    ] = None,
    _yes: Annotated[bool, flag("--yes", "Has no effect, because this command never prompts.")] = False,
) -> None:
    """Publish an application's releases, replacing the previous ones.

    Refuses to drop a secret unless --remove names it, and warns about everything else that is removed. The developer
    runs this; the key server operators do not need to do anything.
    """
    read_table(releases, ReleaseFile)  # Reports any mistake under the file's name.
    text = read_text_file(releases, MAX_PUBLICATION_BYTES)
    content = None if env is None else read_bounded(env, MAX_PUBLICATION_BYTES)
    count = servers.client().publish(text, read_key(key_file), env=content, remove=remove or (), warn=_warn)
    typer.echo(f"Published to {count} of the key servers; any others will fetch the releases from them.")


@kms_client.command()
@takes(KeyServers)
def history(servers: KeyServers, app_id: _AppId) -> None:
    """Show when an application's releases were published, by whom, and what changed.

    Marks the revoked publications, and ends by saying, on standard error, which releases are in effect.
    """
    changes, access = servers.client().get_history_and_access(app_id)
    # Each revoked publication's number maps to a suffix that names the servers, unless they all agree.
    revoked_on = dict(merge_by_server({server: report.revoked for server, report in access.items()}))
    for change in changes:
        publisher = to_base64(bytes.fromhex(change.by))
        mark = f" [revoked{revoked_on[change.number]}]" if change.number in revoked_on else ""
        typer.echo(printable(f"{rfc3339(change.number)} by {publisher}: {'; '.join(change.what) or 'nothing'}{mark}"))
    for text, on_servers in merge_by_server({server: [report.describe()] for server, report in access.items()}):
        typer.echo(printable(f"{app_id}{on_servers}: {text}"), err=True)


@kms_client.command()
def hand_over(
    app_id: _AppId,
    key_file: Annotated[Path, flag("--key-file FILE", "The current developer's private key (PEM, Ed25519).")],
    to: Annotated[str, flag("--to KEY", "The new developer's public key, in base64.")],
) -> None:
    """Transfer an application to another developer's key.

    Prints the lines to add to the key servers' shared configuration file. The last publication stays in effect until
    the new key publishes.
    """
    try:
        successor = bytes(VerifyKey(from_base64(to)))
    except ValueError, CryptoError:
        raise OperatorError(f"--to {to}: expected a 32-byte Ed25519 public key in base64") from None
    name = json.dumps(app_id)
    signature = signed_hand_over(app_id, read_key(key_file), successor)
    typer.echo(f'[developers]\n{name} = "{to_base64(successor)}"\n')
    typer.echo(f'[handed_over]\n{name} = "{signature}"')


@kms_client.command(name="decrypt")
@takes(KeyServers)
def decrypt_(
    servers: KeyServers,
    app_id: _AppId,
    encrypted_data: Annotated[
        str | None, flag("--encrypted-data BASE64", "Data to decrypt. Default: standard input.")
    ] = None,
    key_file: Annotated[
        Path | None, flag("--key-file FILE", "Private key that the release authorizes (PEM, Ed25519).")
    ] = None,
    pubkey: _Pubkey = "",
    output: _OutputFile = None,
) -> None:
    """Decrypt an application's data.

    Either pass a key that the release authorizes, or run this inside the application.
    """
    key = read_key(key_file) if key_file else None
    client = servers.client(pubkey=pubkey, key=key)
    app_key = client.get_app_key(app_id) if key else client.retrieve_secrets(app_id).app_private_key
    text = sys.stdin.buffer.read().decode("ascii", "replace") if encrypted_data is None else encrypted_data
    _write(output, client.open(app_id, app_key, text))


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        typer.echo(f"warning: {printable(warning)}", err=True)


def _write(path: Path | None, data: bytes) -> None:
    if path is None:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
    else:
        write_durably(path, data)
