"""A timestamped request and reply as raw wire bytes, shared by the recorder and the oracle."""

import json
import math
from dataclasses import dataclass, field, replace

__all__ = ["Observation"]


@dataclass(frozen=True, slots=True)
class Observation:
    """A sign request and its outcome. Times are in seconds on `clock`."""

    node: str
    connection: int
    asked_at: float
    answered_at: float
    """When the reply arrived, or when the node gave up."""
    pub_key: bytes
    """The validator's known public key, which may differ from the one this signer reports."""
    request: bytes
    """The privval message as sent, without its length prefix."""
    reply: bytes | None
    """The reply in the same form, or None if there was none."""
    replica: str = ""
    """Identifies the signer, as `key:` plus the identity key that authenticated the connection, or `pid:` plus the ID
    of the process behind a Unix socket."""
    clock: str = field(default="", compare=False)
    """The recorder's name for its `CLOCK_MONOTONIC`, or empty within a single process. Times on the same clock are
    comparable across processes."""

    def fields(self) -> dict[str, object]:
        """Return the fields of a line in a recording, with bytes in hex. The clock is recorded separately."""
        return {
            "node": self.node,
            "replica": self.replica,
            "connection": self.connection,
            "asked_at": self.asked_at,
            "answered_at": self.answered_at,
            "pub_key": self.pub_key.hex(),
            "request": self.request.hex(),
            "reply": None if self.reply is None else self.reply.hex(),
        }

    @classmethod
    def from_json(cls, line: str) -> Observation:
        """Parse a line of a recording, ignoring unknown fields.

        Raises:
            ValueError, KeyError, TypeError: If the line is malformed or the reply predates the request.
        """
        data = json.loads(line)
        asked_at = float(data["asked_at"])
        answered_at = float(data["answered_at"])
        reply = data["reply"]
        if not (math.isfinite(asked_at) and math.isfinite(answered_at) and asked_at <= answered_at):
            raise ValueError(f"invalid times: asked_at is {asked_at} and answered_at is {answered_at}")
        return cls(
            node=str(data["node"]),
            connection=int(data["connection"]),
            asked_at=asked_at,
            answered_at=answered_at,
            pub_key=bytes.fromhex(data["pub_key"]),
            request=bytes.fromhex(data["request"]),
            reply=None if reply is None else bytes.fromhex(reply),
            replica=str(data.get("replica", "")),
        )

    def with_clock(self, clock: str) -> Observation:
        """Return a copy that is attributed to `clock`."""
        return replace(self, clock=clock)
