"""The member's side of joining: find out which new replicas are waiting for their settings, and deliver them.

The keys are read from the home by this command, with the operator's own permissions and credentials.
"""

import asyncio
import os
import ssl
from collections.abc import Sequence
from contextlib import aclosing, suppress
from functools import cached_property, partial
from typing import Final

import typer

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.joining.offer import build_offer, chain_name, keys_in_use, member_entries, withheld_endpoints
from cmkms.cli.joining.protocol import PROTOCOL, Answer, Channel, Keys, Offer
from cmkms.cli.replica_client import home_at
from cmkms.cli.terminal import printable
from cmkms.cluster.peers.dialing import explain_dial_error
from cmkms.cluster.peers.links import PeerLink
from cmkms.cluster.peers.sockets import HANDSHAKE_SECONDS, dial
from cmkms.cluster.peers.tls import TlsCredentials
from cmkms.common.hardening import harden_process
from cmkms.common.tcp import given_to_loop
from cmkms.config.load import load_running_config
from cmkms.config.model import ChainConfig, NodeConfig, Peer
from cmkms.config.redaction import redact_url
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError, PeerError
from cmkms.keys.file import encode_key
from cmkms.keys.identity import load_identity
from cmkms.keys.types import WholeKey
from cmkms.replica.home.key_loading import load_key

_CHUNK_BYTES: Final = 16 * 1024
_NOT_CHANGED: Final = "The membership has not changed"


def deliver(home: str | None, joiners: Sequence[Peer], deadline: Deadline) -> list[Peer]:
    """Set up each of the `joiners` that is waiting for it, and return those once all are running as replicas.

    Raises:
        OperatorError: If a key cannot be read, or a host refuses its settings.
        UnavailableError: If a host does not respond before the deadline.
    """
    delivery = _Delivery(home, joiners)
    # Deliver nothing until every host has been reached, because a mistyped line ends the command.
    waiting = [joiner for joiner in joiners if deadline.wait_for(partial(delivery.is_waiting, joiner), _NOT_CHANGED)]
    for joiner in waiting:
        deadline.wait_for(partial(delivery.set_up, joiner), _NOT_CHANGED)
    for joiner in waiting:
        deadline.wait_for(partial(delivery.require_running, joiner), f"{_NOT_CHANGED}. Check the log on {joiner.id}")
    return waiting


class _Delivery:
    """This member's settings and keys, which are read only if a host asks for them."""

    def __init__(self, home: str | None, joiners: Sequence[Peer]) -> None:
        self._home = home_at(home)
        self._credentials = TlsCredentials(load_identity(self._home.identity_file))
        self._joiners = joiners

    def is_waiting(self, joiner: Peer) -> bool:
        """Return True if a host is waiting for its settings, and False if it is a running replica."""
        try:
            return asyncio.run(_offers_protocol(joiner, self._tls_context(joiner)))
        except ssl.SSLCertVerificationError:
            raise OperatorError(
                f"the host at {joiner.addr} does not match the fingerprint for {joiner.id}, so nothing was sent or "
                f"changed; run `cmkms identity show` on {joiner.id} to get the correct one"
            ) from None
        except OSError as error:
            raise NotYetError(f"{joiner.id}: {explain_dial_error(error, PeerLink(joiner, dials=True))}") from None

    def require_running(self, joiner: Peer) -> None:
        with suppress(NotYetError):  # Its port is closed while it loads its keys.
            if not self.is_waiting(joiner):
                return
        raise NotYetError(f"waiting for {joiner.id} to start with its new settings")

    def set_up(self, joiner: Peer) -> None:
        """Deliver the settings and the keys, unless the same command has just done so elsewhere."""
        before = {member.id: member for member in member_entries(self._config)}
        after = before | {new.id: new for new in self._joiners}
        others = [member for member in after.values() if member.id != joiner.id]
        offer = build_offer(self._config, self._keys, joiner, others, keeps_size=len(after) == len(before))
        key_files = self._key_files
        if not self.is_waiting(joiner):
            return
        try:
            answer = asyncio.run(_converse(joiner, self._tls_context(joiner), offer, key_files))
        except (OSError, PeerError) as error:
            # TLS 1.3 does not tell a client reliably that its certificate was the reason.
            raise NotYetError(
                f"{joiner.id} broke off the delivery ({str(error) or 'no response'}). It accepts only the members "
                "that its invitation names, so it may need a new one from `cmkms cluster invite`"
            ) from None
        if answer.awaits_other_member:
            raise NotYetError(f"{joiner.id}: {answer.refusal}")
        if answer.refusal:
            raise OperatorError(
                f"{joiner.id} cannot join yet. {_NOT_CHANGED}. Fix this there, and run this command again:\n"
                f"{answer.refusal}"
            )
        self._report(joiner)

    def _report(self, joiner: Peer) -> None:
        chains = ", ".join(self._key_files.files)
        typer.echo(
            printable(f"{joiner.id:<12} has received the settings{f', and the key for {chains}' * bool(chains)}")
        )
        withheld = {**withheld_endpoints(key, joiner) for key in self._keys}
        for url, reason in withheld.items():
            typer.echo(printable(f"{joiner.id:<12} does not get {redact_url(url)} for `rpc`, because {reason}"))

    def _tls_context(self, joiner: Peer) -> ssl.SSLContext:
        context = self._credentials.dialing(bytes.fromhex(joiner.pin or ""))
        context.set_alpn_protocols([PROTOCOL])
        return context

    @cached_property
    def _config(self) -> NodeConfig:
        return load_running_config(Flags(home=str(self._home.path)), os.environ)

    @cached_property
    def _keys(self) -> list[ChainConfig]:
        return keys_in_use(self._config)

    @cached_property
    def _key_files(self) -> Keys:
        """The keys that this replica has in files. A key store is read by the new host itself, and shares are dealt."""
        harden_process()
        in_files = (key for key in self._keys if key.key.path is not None)
        loaded = {chain_name(key): load_key(self._config, key).key for key in in_files}
        return Keys({chain: encode_key(key) for chain, key in loaded.items() if isinstance(key, WholeKey)})


async def _offers_protocol(joiner: Peer, context: ssl.SSLContext) -> bool:
    """Return True if a host agrees to `PROTOCOL`. Raises `OSError`, which includes a wrong fingerprint.

    The handshake's last message is never sent. A running replica may not trust this one yet, and would report it as an
    intruder, whereas it ignores a caller that hangs up.
    """
    loop = asyncio.get_running_loop()
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing)
    with await dial(joiner.addr) as sock:
        async with asyncio.timeout(HANDSHAKE_SECONDS):
            while True:
                try:
                    tls.do_handshake()
                except ssl.SSLWantReadError:
                    await loop.sock_sendall(sock, outgoing.read())
                else:
                    return tls.selected_alpn_protocol() == PROTOCOL
                received = await loop.sock_recv(sock, _CHUNK_BYTES)
                if not received:
                    raise ConnectionResetError
                incoming.write(received)


async def _converse(joiner: Peer, context: ssl.SSLContext, offer: Offer, keys: Keys) -> Answer:
    """Send the offer and, if the host accepts it, the keys. Return the host's last answer."""
    sock = await dial(joiner.addr)
    with given_to_loop(sock):
        reader, writer = await asyncio.open_connection(
            sock=sock,
            ssl=context,
            server_hostname="",
            ssl_handshake_timeout=HANDSHAKE_SECONDS,
            ssl_shutdown_timeout=HANDSHAKE_SECONDS,
        )
    async with aclosing(Channel(reader, writer)) as channel:
        await channel.send(offer)
        answer = await channel.receive(Answer)
        if answer.refusal:
            return answer
        await channel.send(keys)
        return await channel.receive(Answer)
