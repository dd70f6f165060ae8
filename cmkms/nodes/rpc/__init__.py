"""A client for CometBFT's RPC. Every call blocks, and is bounded in both time and memory."""
