"""Watch the relay's `config.toml`, so that an edit of its list needs no restart.

Only `replica` is reloaded. An invalid file leaves the previous list in effect.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cmkms.config.files import file_version
from cmkms.core.errors import CmkmsError
from cmkms.monitoring.logs import Log
from cmkms.nodes.relay.config import RelayConfig
from cmkms.nodes.relay.relay import Relay

POLL_SECONDS: Final = 1.0


async def keep_reloading(relay: Relay, initial: RelayConfig, read: Callable[[], RelayConfig], log: Log) -> None:
    """Apply each change to the list of replicas. `read` loads the configuration, and may raise `CmkmsError`."""
    applied_replicas = initial.replicas
    applied_version: object = None
    while True:
        await asyncio.sleep(POLL_SECONDS)
        version = await asyncio.to_thread(file_version, initial.home.config_file)
        # Keep retrying after an error, because repairing the file's permissions does not change its version.
        if version == applied_version and relay.monitor.config_error is None:
            continue
        try:
            config = await asyncio.to_thread(read)
        except CmkmsError as error:
            if relay.monitor.config_error != str(error):
                message = "config.toml is invalid; the previous settings remain in effect"
                log.error(message, reason=str(error))  # noqa: TRY400 - a traceback would not help an operator
            relay.monitor.config_error = str(error)
            continue
        applied_version = version
        relay.monitor.config_error = None
        if config.replicas != applied_replicas:
            applied_replicas = config.replicas
            relay.replica_list.edit(applied_replicas)
        # Only the list of replicas can be reloaded, so check whether anything else differs from the initial settings.
        with_initial_replicas = replace(config, replicas=initial.replicas, values=initial.values)
        if with_initial_replicas != initial:
            log.warning("config.toml has changes that require a restart of the relay")
