"""Decides whose guards count: how the members choose the next ones."""
