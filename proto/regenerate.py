"""Generate cmkms/privval/pb/ from the .proto files in this directory, or compare the two with --check.

This requires the locked version of grpcio-tools, because protoc embeds its version in the output.
"""

import argparse
import difflib
import subprocess
import sys
import tempfile
from pathlib import Path

PROTO_DIR = Path(__file__).resolve().parent
REPOSITORY = PROTO_DIR.parent
PACKAGE = Path("cmkms/privval/pb")


def generate(target: Path) -> None:
    """Run protoc on every .proto file, writing the output to `target` in the repository's layout."""
    sources = [str(path.relative_to(PROTO_DIR)) for path in sorted((PROTO_DIR / PACKAGE).glob("*.proto"))]
    outputs = [f"-I{PROTO_DIR}", f"--python_out={target}", f"--pyi_out={target}"]
    if subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *outputs, *sources], check=False).returncode:
        sys.exit("protoc failed; see its output above")
    for stub in (target / PACKAGE).glob("*_pb2.pyi"):
        # protoc omits the type arguments that strict type checking requires.
        stub.write_text(stub.read_text().replace("_Mapping]", "_Mapping[str, object]]"))


def read_generated(root: Path) -> dict[str, str]:
    """Return the generated files under `root` by name."""
    return {path.name: path.read_text() for path in sorted((root / PACKAGE).glob("*_pb2.py*"))}


def check() -> int:
    """Print a diff between the checked-in and generated files, and return 1 if they differ or 0 if not."""
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        wanted = read_generated(Path(scratch))
    present = read_generated(REPOSITORY)
    for name in sorted(wanted.keys() | present.keys()):
        before = present.get(name, "").splitlines()
        after = wanted.get(name, "").splitlines()
        for line in difflib.unified_diff(before, after, f"{PACKAGE}/{name} as checked in", "as generated", lineterm=""):
            print(line)
    if wanted == present:
        return 0
    print(f"{PACKAGE} is out of date; run `python proto/regenerate.py` and commit the result.")
    return 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only check; exit with 1 if anything would change")
    if parser.parse_args().check:
        return check()
    generate(REPOSITORY)
    return 0


if __name__ == "__main__":
    sys.exit(main())
