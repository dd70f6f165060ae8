"""Options shared by `cmkms kms-server` and `cmkms kms-client`."""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final

from msgspec import Struct

from cmkms.cli.options import flag
from cmkms.core.errors import ConfigError
from cmkms.secrets import KMSClient
from cmkms.secrets.registry import contract_address, endpoints

_PATIENCE_SECONDS: Final = 10.0
"""Timeout for interactive commands, which is shorter than the one for applications."""


def setting(form: str, meaning: str, **more: Any) -> Any:
    """Return an option that can also be set in the environment, such as `KMS_RPC_URL` for `--rpc-url`."""
    name = form.split(maxsplit=1)[0].removeprefix("--").replace("-", "_")
    return flag(form, meaning, envvar=f"KMS_{name.upper()}", **more)


CaFile = Annotated[Path | None, setting("--ca-file FILE", "Custom CA certificate for HTTPS, in PEM format.")]


class KeyServers(Struct, kw_only=True):
    """The options that tell a command how to find the key servers."""

    url: Annotated[
        list[str] | None, flag("--url URL", "Key server URL. Repeatable. Default: the servers in --config.")
    ] = None
    config: Annotated[
        Path | None, setting("--config FILE", "Shared configuration file that lists the key servers.")
    ] = None
    rpc_url: Annotated[
        str,
        setting(
            "--rpc-url URL",
            "JSON-RPC endpoint of the registry's chain. If you list several, separated by commas, a majority "
            "must agree.",
        ),
    ] = ""
    registry: Annotated[str, setting("--registry ADDRESS", "Address of the contract that lists the key servers.")] = ""
    ca_file: CaFile = None

    @property
    def contract(self) -> tuple[str, str] | None:
        """The RPC endpoint and the registry contract's address, or None if no registry is used."""
        if bool(self.rpc_url) != bool(self.registry):
            raise ConfigError("--rpc-url and --registry must be used together")
        if not self.registry:
            return None
        return ",".join(endpoints(self.rpc_url)), contract_address(self.registry)

    def client(
        self, *, pubkey: str = "", key: bytes | None = None, attest: Callable[[str], str] | None = None
    ) -> KMSClient:
        client = KMSClient(
            self.url or (),
            config=self.config,
            registry=self.contract,
            pubkey=pubkey,
            key=key,
            attest=attest,
            ca_file=self.ca_file,
        )
        client.patience = _PATIENCE_SECONDS
        return client
