"""The `cmkms` command-line interface.

Commands parse arguments, prompt the operator and print results; the signing logic lives in other packages. The CLI must
never print a private key or show an expected error as a traceback.
"""

from cmkms.cli.app import app, main

__all__ = ["app", "main"]
