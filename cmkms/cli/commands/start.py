"""`cmkms start`: run the replica daemon."""

from __future__ import annotations

import gc
import os
from typing import Annotated

import typer

from cmkms.cli.options import flag, takes_settings
from cmkms.config.load import load_running_config
from cmkms.config.model import NodeConfig
from cmkms.config.value_sources import Flags


@takes_settings()
def start(
    flags: Flags,
    never_signed: Annotated[
        list[str] | None,
        flag(
            "--never-signed CHAIN", "Activate CHAIN with a new key that has never signed. Use on the first start only."
        ),
    ] = None,
) -> None:
    """Run a replica in the foreground until it is stopped.

    Every option except --never-signed can also be set as an environment variable (such as CMKMS_HTTP_ADDR) or, except
    for --home, in config.toml (such as http_addr). Flags override variables, which override the file.
    """
    # Imports create no garbage, so collecting only slows startup. The replica re-enables the collector later.
    gc.disable()
    from cmkms.replica.daemon.process import run  # noqa: PLC0415 - see above

    def load() -> NodeConfig:
        return load_running_config(flags, os.environ)

    raise typer.Exit(run(load(), frozenset(never_signed or ()), load))
