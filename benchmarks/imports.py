"""Show where a replica's memory goes, by importing its libraries one after another in a new interpreter.

A module that several libraries need counts toward the first of them.
"""

import argparse
import subprocess
import sys

from benchmarks.bytecode import compile_package

GROUPS = {
    "Python, with asyncio and ssl": "asyncio, hashlib, logging, ssl",
    "FastAPI, with pydantic": "fastapi",
    "uvicorn": "uvicorn.protocols.http.h11_impl",
    "Typer": "typer",
    "protobuf": "google.protobuf.timestamp_pb2",
    "PyNaCl": "nacl.signing",
    "cryptography": "cryptography.x509, cryptography.hazmat.primitives.serialization",
    "pysyncobj": "pysyncobj",
    "uvloop and msgspec": "msgspec, uvloop",
    "urllib3": "urllib3",
    "Jinja": "jinja2",
    "prometheus_client": "prometheus_client",
    "cmkms": "cmkms.cli.commands.start, cmkms.daemon.process, cmkms.diagnosis.views.routes",
}
_PREPARE = "import os, cmkms.unused_imports; cmkms.unused_imports.defer_unused_imports()"
_PRINT_MEGABYTES = "print(int(open('/proc/self/statm').read().split()[1]) * os.sysconf('SC_PAGE_SIZE') / 1e6)"


def main() -> None:
    """Print the resident memory that each group adds, and the running total."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    compile_package()
    script = "\n".join([_PREPARE, *(f"import {modules}; {_PRINT_MEGABYTES}" for modules in GROUPS.values())])
    output = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    before = 0.0
    for name, total in zip(GROUPS, map(float, output.split()), strict=True):
        print(f"{name:30}{total - before:6.1f} MB{total:8.1f} MB")
        before = total


if __name__ == "__main__":
    main()
