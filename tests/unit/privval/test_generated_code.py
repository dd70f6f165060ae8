"""Check that the locked protobuf runtime supports the generated code, which `make lint` compares with proto/."""

import re
from pathlib import Path

REPOSITORY = Path(__file__).parents[3]


def version(text):
    return tuple(int(part) for part in text.split("."))


def test_locked_protobuf_supports_the_generated_code():
    generated = (REPOSITORY / "cmkms/privval/pb/privval_pb2.py").read_text()
    lock = (REPOSITORY / "requirements/runtime.txt").read_text()
    made_by = re.search(r"Protobuf Python Version: ([\d.]+)", generated)
    locked = re.search(r"^protobuf==([\d.]+)", lock, re.MULTILINE)

    assert version(locked[1]) >= version(made_by[1])
