"""Values and listings that several tests of the commands compare."""

ADDRESS = "4905C02ED60034A6497FEFE7883C047EC1154640"

NODES = ("--node", "a=10.0.0.10:9430", "--node", "b=10.0.0.11:9430", "--node", "c=10.0.0.12:9430")


def tree(directory):
    """Every path below a directory, with the content of files."""
    return {
        str(path.relative_to(directory)): path.read_bytes() if path.is_file() else None
        for path in sorted(directory.rglob("*"))
    }
