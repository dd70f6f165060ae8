"""The generators behind `make docs`. Each module's `pages()` returns the content of the files that it maintains."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
