"""Errors between a node and its signer, from the node's point of view.

The classes mirror the distinctions that CometBFT makes: which errors are final, which are retried and which drop the
connection. Safety violations are reported by the oracle and are never raised as exceptions.
"""

__all__ = [
    "AcceptTimeoutError",
    "BadReplyError",
    "ChainHaltedError",
    "ConnectionLostError",
    "HandshakeError",
    "NodeSideError",
    "RemoteSignerError",
    "ReplyTimeoutError",
    "SignerClosedError",
]


class NodeSideError(Exception):
    """Base class for the errors that a simulated node encounters when talking to its signer."""


class RemoteSignerError(NodeSideError):
    """The signer replied with an error. A node never retries such a request."""

    def __init__(self, code: int, description: str) -> None:
        super().__init__(f"signer refused with code {code}: {description}")
        self.code = code
        self.description = description


class AcceptTimeoutError(NodeSideError):
    """No signer connected within the accept deadline (3 s). The node retries."""


class ReplyTimeoutError(NodeSideError):
    """The read or write deadline (5 s) expired. The node drops the connection and retries."""


class ConnectionLostError(NodeSideError):
    """The connection was reset or a write failed. The node drops the connection and retries."""


class SignerClosedError(NodeSideError):
    """The signer closed the connection cleanly (FIN). The node keeps it until the next read or write."""


class BadReplyError(NodeSideError):
    """The reply has the wrong type or cannot be decoded. The node keeps the connection and retries."""


class HandshakeError(NodeSideError):
    """The SecretConnection handshake failed or an encrypted frame is invalid, so the connection is unusable."""


class ChainHaltedError(NodeSideError):
    """The only validator could not get a vote signed. A real chain would halt at this HRS."""
