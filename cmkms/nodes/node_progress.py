"""Track the height that a node is voting on, based on its requests."""

from typing import Final

from cmkms.privval.messages import PubKeyRequest, Request, SignProposalRequest, SignVoteRequest

_KEY_REQUESTS_AT_STARTUP: Final = 4
"""How many times a starting node may request its public key before its first vote."""


class NodeProgress:
    """A node's consensus progress, inferred from its requests."""

    height = 0
    """The node's current height, or 0 if unknown."""
    unvoted = 0
    """How many times the node has requested its public key since its last vote. It does so once per height."""

    @property
    def skipped(self) -> int:
        """The number of consecutive heights at which the node received a key but did not vote with it."""
        # One key request before each vote is normal, and a node that has just started makes several.
        normal_requests = 1 if self.height else _KEY_REQUESTS_AT_STARTUP
        return max(0, self.unvoted - normal_requests)

    def follow(self, request: Request) -> None:
        """Update the progress from one of the node's requests."""
        match request:
            case SignVoteRequest():
                self.height = request.vote.height
                self.unvoted = 0
            case SignProposalRequest():
                self.height = request.proposal.height
                self.unvoted = 0
            case PubKeyRequest(height=height, unvoted=unvoted, validator=validator) if unvoted or validator:
                # Only a relay fills in these fields. It sees all of the node's requests, so adopt its counts.
                self.height = height
                self.unvoted = unvoted
            case PubKeyRequest():
                # A node requests its key once per height. An unknown height stays unknown.
                if self.height > 0:
                    self.height += 1
                self.unvoted += 1
