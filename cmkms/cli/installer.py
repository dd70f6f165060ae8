"""Find the copy of `install.sh` that an installation keeps, for the commands that suggest running it."""

import sys
from pathlib import Path

from cmkms import __version__


def find_installer() -> Path | None:
    """Return this installation's installer, or None if cmkms was installed in another way, such as with pip."""
    installer = Path(sys.prefix, "install.sh")
    if not installer.is_file():
        return None
    # The installer links /opt/cmkms to /opt/cmkms-VERSION, and the link is easier to read.
    linked = Path(sys.prefix.removesuffix(f"-{__version__}"), installer.name)
    return linked if linked.resolve() == installer.resolve() else installer
