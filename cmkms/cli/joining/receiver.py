"""The new host's side of joining: `cmkms start` waits here until a member has delivered the settings.

The invitation and config.toml are reread, so an operator can correct them without a restart.
"""

import asyncio
import os
import signal
import ssl
from contextlib import closing, suppress
from typing import Final

from cmkms.cli.joining.acceptance import Acceptance
from cmkms.cli.joining.protocol import PROTOCOL, Answer, Channel, Keys, Offer
from cmkms.cluster.peers.sockets import HANDSHAKE_SECONDS
from cmkms.cluster.peers.tls import TlsCredentials, proven_key
from cmkms.common.hardening import harden_process
from cmkms.common.systemd import notify, start_watchdog, suspend_watchdog
from cmkms.common.tcp import listen
from cmkms.config.home import HomeLock
from cmkms.config.invitation import JoinRecord, pending_join
from cmkms.config.load import load_unfinished
from cmkms.config.model import NodeConfig
from cmkms.config.value_sources import Flags
from cmkms.core.errors import CmkmsError, PeerError
from cmkms.keys.identity import load_identity
from cmkms.monitoring.logs import ChainsLog, configure_logging

_POLL_SECONDS: Final = 1.0


def wait_for_settings(flags: Flags, record: JoinRecord) -> bool:
    """Return True once the home has its settings and keys, or False if a signal asks the process to stop."""
    harden_process()
    config = load_unfinished(flags, os.environ)
    configure_logging(config.log_level, config.log_format)
    with HomeLock(config.home, f"cmkms start --id {config.id}"):
        has_settings = asyncio.run(_Receiver(flags, config, record).run())
    suspend_watchdog()  # The replica starts it again once it has loaded its keys.
    return has_settings


class _Receiver:
    """Listens on the peer port in place of the replica."""

    def __init__(self, flags: Flags, config: NodeConfig, record: JoinRecord) -> None:
        self._flags = flags
        self._record = record
        self._config = config
        self._credentials = TlsCredentials(load_identity(config.home.identity_file))
        self._log = ChainsLog()
        self._one_at_a_time = asyncio.Lock()
        self._ended = asyncio.Event()
        self._is_stopping = False

    async def run(self) -> bool:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        start_watchdog(loop.call_later)
        while not self._ended.is_set():
            address = self._config.raft_addr
            server = await asyncio.start_server(self._serve, sock=await listen(address))
            with closing(server):
                self._log.warning("waiting to join", waiting_for=str(self._record.problem))
                notify("READY=1")
                while not self._ended.is_set() and self._config.raft_addr == address:
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self._ended.wait(), _POLL_SECONDS)
                    self._reload()
        return not self._is_stopping

    def _reload(self) -> None:
        """Follow a repeated `init --join`. A member's next attempt reports any error in the files."""
        with suppress(CmkmsError):
            self._record = pending_join(self._config.home) or self._record
            self._config = load_unfinished(self._flags, os.environ)

    def _stop(self) -> None:
        self._is_stopping = True
        self._ended.set()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Authenticate a caller, and take its delivery. Whatever goes wrong, the host goes on waiting."""
        # A member hangs up during the handshake if it only wants to know whether this host is waiting.
        with closing(writer), suppress(ConnectionError, TimeoutError, asyncio.CancelledError):
            try:
                if (record := pending_join(self._config.home)) is None:
                    return
                context = self._credentials.accepting(
                    bytes.fromhex(member.pin or "") for member in record.invitation.members
                )
                context.set_alpn_protocols([PROTOCOL])
                await writer.start_tls(context, ssl_handshake_timeout=HANDSHAKE_SECONDS)
                connection = writer.get_extra_info("ssl_object")
                if connection.selected_alpn_protocol() != PROTOCOL:
                    return  # A running replica is dialing the host that it expects here.
                async with self._one_at_a_time:
                    await self._receive(Channel(reader, writer), record, proven_key(connection).hex())
            except (ssl.SSLError, CmkmsError) as error:
                self._log.debug("rejected a caller", reason=str(error))

    async def _receive(self, channel: Channel, record: JoinRecord, sender_pin: str) -> None:
        offer = await channel.receive(Offer)
        if self._ended.is_set():
            return
        if all(sender.pin != sender_pin for sender in record.invitation.senders):
            reason = f"it takes its settings only from {record.invitation.inviter.id}, so run this command there too"
            await channel.send(Answer(reason, awaits_other_member=True))
            return
        try:
            acceptance = await asyncio.to_thread(Acceptance, self._flags, record.invitation, offer)
            await channel.send(Answer())
            await asyncio.to_thread(acceptance.store, await channel.receive(Keys))
        except PeerError:
            raise
        except CmkmsError as error:
            self._log.warning("refused the settings", reason=str(error))
            await channel.send(Answer(str(error)))
            return
        self._log.info("received the settings", chains=", ".join(chain.id for chain in offer.chains))
        try:
            await channel.send(Answer())
        finally:
            self._ended.set()
