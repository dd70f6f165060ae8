"""Errors in data from a node. Each results in a closed connection or an error response and has no other effect."""

from enum import IntEnum, unique

from cmkms.core.errors import PeerError


@unique
class RequestKind(IntEnum):
    """The request types. Each value is the request's field number in the privval `Message`."""

    PUB_KEY = 1
    SIGN_VOTE = 3
    SIGN_PROPOSAL = 5
    PING = 7
    SIGN_RAW_BYTES = 9


class HandshakeError(PeerError):
    """The peer does not implement SecretConnection or Noise as CometBFT does, or failed to prove its identity."""


class WrongNodeError(HandshakeError):
    """The peer authenticated as `remote_id`, which is not the expected identity."""

    def __init__(self, remote_id: str) -> None:
        super().__init__(f"the node's ID is {remote_id}")
        self.remote_id = remote_id


class FramingError(PeerError):
    """A message has an invalid length, so the rest of the stream cannot be parsed."""


class CipherError(PeerError):
    """An encrypted frame failed to decrypt or has an invalid length."""


class UndecodableRequestError(PeerError):
    """A complete message that is not a valid request.

    `kind` is a `RequestKind` or an unknown field number, and determines the type of the error response. If it is None,
    no response is possible and the connection must be closed.
    """

    def __init__(self, kind: int | None, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind
        self.reason = reason
