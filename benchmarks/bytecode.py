"""Give a checkout the bytecode that an installed package has."""

import compileall
from functools import cache
from pathlib import Path

import cmkms


@cache
def compile_package() -> None:
    """Compile cmkms. Under PYTHONDONTWRITEBYTECODE, every process would otherwise spend time and memory on that."""
    compileall.compile_dir(Path(cmkms.__file__).parent, quiet=1)
