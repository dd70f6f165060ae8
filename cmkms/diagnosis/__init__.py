"""Explain a replica's state to its operator. Start with `verdict.py`, which decides what the status says."""
