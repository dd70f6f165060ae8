"""Table formatting."""

from collections.abc import Iterable, Iterator

from cmkms.cli.terminal import printable


def aligned(names: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> Iterator[str]:
    """Yield the lines of a table, header first, escaping any control characters in the cells."""
    cells = [[printable(cell).replace("\n", "\\n") for cell in row] for row in (names, *rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for row in cells:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
