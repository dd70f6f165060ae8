"""Explain a replica's state to its operator. Signing depends on nothing in this package."""
