"""The wheel works at both ends of the version ranges in pyproject.toml, not only with the locked versions.

`pip`, `pipx` and `uv tool` ignore the lock. These tests need the package index: run them with `make test-install`.
"""

import sys

import pytest

from tests.support.packaging.installation import REPOSITORY, check_cluster, installed_cmkms, run

pytestmark = [pytest.mark.install, pytest.mark.timeout(600)]

UV = (sys.executable, "-m", "uv", "--no-cache")
IMPORT_EVERY_MODULE = """
import importlib, pkgutil, cmkms
for module in pkgutil.walk_packages(cmkms.__path__, "cmkms."):
    importlib.import_module(module.name)
"""
DECODE_MALFORMED_JSON = """
import contextlib, cmkms.core.json_text
with contextlib.suppress(ValueError):
    cmkms.core.json_text.read_json_as(b"{", dict)
"""


@pytest.fixture(scope="module", params=["highest", "lowest-direct"])
def venv(request, wheel, tmp_path_factory):
    """A new environment with the wheel and all its extras, resolved by the given strategy."""
    venv = tmp_path_factory.mktemp(request.param)
    run(*UV, "venv", "--python", sys.executable, venv)
    run(
        *(*UV, "pip", "install", "--python", venv, "--resolution", request.param),
        # On a recent Python, the lowest usable version is the lowest one that has a wheel for it.
        *("--only-binary", ":all:", "--no-binary", "pysyncobj"),
        # uv treats the wheel's requirements as transitive, so `lowest-direct` would not apply to them.
        *("--requirements", REPOSITORY / "pyproject.toml", "--all-extras", wheel),
    )
    print(run(*UV, "pip", "freeze", "--python", venv))  # noqa: T201 - pytest shows the versions on failure
    return venv


async def test_three_replicas_sign_and_serve_http(venv, tmp_path):
    await check_cluster(installed_cmkms(venv), tmp_path)


def test_every_module_imports(venv):
    run(venv / "bin" / "python", "-I", "-c", IMPORT_EVERY_MODULE)


def test_malformed_json_raises_value_error(venv):
    run(venv / "bin" / "python", "-I", "-c", DECODE_MALFORMED_JSON)
