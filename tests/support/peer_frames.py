"""A golden sample of every peer protocol message."""

from pathlib import Path

FRAMES = (Path(__file__).parents[1] / "data" / "protocol-1.txt").read_text().split()
"""One hex frame for each of `MESSAGES`, as the first release encoded it. Add new ones, but never change these."""
