"""Follows which height a node votes on, by its requests. Pure."""

from __future__ import annotations

from typing import Final

from cmkms.privval.messages import PubKeyRequest, Request, SignProposalRequest, SignVoteRequest

_ASKED_AT_STARTUP: Final = 4
"""How often a starting node may request its key before its first vote."""


class NodeProgress:
    """What one node votes on, as far as its requests show it."""

    height = 0
    """0 if unknown."""
    unvoted = 0
    """How often the node has requested its key since its last vote: once for each height."""

    @property
    def skipped(self) -> int:
        """At how many heights in a row the node has received a key and not voted with it."""
        return max(0, self.unvoted - (1 if self.height else _ASKED_AT_STARTUP))

    def follow(self, request: Request) -> None:
        match request:
            case PubKeyRequest(height=height, unvoted=unvoted) if unvoted:  # A relay has seen all requests.
                self.height, self.unvoted = height, unvoted
            case PubKeyRequest():
                self.height += self.height > 0
                self.unvoted += 1
            case SignVoteRequest():
                self.height, self.unvoted = request.vote.height, 0
            case SignProposalRequest():
                self.height, self.unvoted = request.proposal.height, 0
