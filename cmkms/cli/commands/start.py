"""`cmkms start`: run this replica."""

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
        list[str] | None, flag("--never-signed CHAIN", "Only once: the key of CHAIN is new, and has never signed.")
    ] = None,
) -> None:
    """Run a replica. It signs until it is stopped.

    Every flag except --never-signed is also an environment variable (CMKMS_HTTP_ADDR), and every flag except --home is
    also a setting in config.toml (http_addr). Flags override variables, and variables override the file.
    """
    # Imports make no garbage. The replica enables the collector again when it is up.
    gc.disable()
    from cmkms.replica.daemon.process import run  # noqa: PLC0415 - see above

    def load() -> NodeConfig:
        return load_running_config(flags, os.environ)

    raise typer.Exit(run(load(), frozenset(never_signed or ()), load))
