"""Errors raised when parsing sign-bytes."""

from cmkms.core.errors import CmkmsError, PeerError


class WireFormatError(PeerError):
    """The bytes are not a valid protobuf message. Callers convert this into an error that names the sender."""


class SignBytesError(CmkmsError):
    """The bytes are not the canonical sign-bytes of a vote or proposal."""
