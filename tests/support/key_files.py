"""Helpers for writing valid and damaged key files of each type."""

import base64
import json
from pathlib import Path


def b64(value):
    return base64.b64encode(value).decode()


def put(directory, content):
    path = directory / "key.json"
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    path.chmod(0o600)
    return path


def with_priv_key(type_name, value):
    return json.dumps({"priv_key": {"type": type_name, "value": value}})


GOLDEN = Path(__file__).parents[1] / "data" / "key-types"
