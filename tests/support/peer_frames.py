"""A golden sample of every peer protocol message."""

from pathlib import Path

FRAMES = (Path(__file__).parents[1] / "data" / "peer-protocol.txt").read_text().split()
"""One hex frame for each of `MESSAGES`, as released replicas encode it. Add new ones, but never change these."""
