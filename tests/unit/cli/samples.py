"""Sample values and helpers shared by the CLI tests."""

ADDRESS = "4905C02ED60034A6497FEFE7883C047EC1154640"

NODES = ("--replica", "a=10.0.0.10:9430", "--replica", "b=10.0.0.11:9430", "--replica", "c=10.0.0.12:9430")


def tree(directory):
    """Map every path under a directory to the file's contents, or to None for a directory."""
    return {
        str(path.relative_to(directory)): path.read_bytes() if path.is_file() else None
        for path in sorted(directory.rglob("*"))
    }
