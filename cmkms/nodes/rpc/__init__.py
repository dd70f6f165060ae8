"""The client for a CometBFT node's RPC. Every call blocks, and is bounded in time and memory."""
