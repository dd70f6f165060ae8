"""Explain a replica's state to its operator. Start with `rules.py`, the table that decides what the status says."""
