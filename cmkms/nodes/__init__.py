"""Connections to validator nodes: the privval connection, the relay and the CometBFT RPC client."""
