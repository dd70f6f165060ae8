"""One sample of every message between replicas."""

from pathlib import Path

FRAMES = (Path(__file__).parents[1] / "data" / "protocol-1.txt").read_text().split()
"""One for each of `MESSAGES`, in hex, as the first release wrote it. A new message adds one; none ever changes."""
