"""Recognize the file systems on which a guard could lose a record that it has synced."""

import ctypes
import os
from pathlib import Path
from typing import Final

# Magic numbers from linux/magic.h or, for those not listed there, from the file system's own header.
_UNTRUSTED: Final = {
    0x6969: ("nfs", "a network file system"),
    0xFF534D42: ("cifs", "a network file system"),
    0xFE534D42: ("smb2", "a network file system"),
    0x517B: ("smb", "a network file system"),
    0x564C: ("ncp", "a network file system"),
    0x5346414F: ("afs", "a network file system"),
    0x00C36400: ("ceph", "a network file system"),
    0x01161970: ("gfs2", "a cluster file system"),
    0x7461636F: ("ocfs2", "a cluster file system"),
    0x0BD00BD0: ("lustre", "a network file system"),
    0x47504653: ("gpfs", "a cluster file system"),
    0x19830326: ("beegfs", "a cluster file system"),
    0x73757245: ("coda", "a network file system"),
    0x786F4256: ("vboxsf", "a host directory shared with a virtual machine"),
    0xBACBACBC: ("vmhgfs", "a host directory shared with a virtual machine"),
    0x65735546: ("fuse", "a user-space file system"),
    0x01021997: ("9p", "a host directory shared with a virtual machine"),
    0x01021994: ("tmpfs", "an in-memory file system, erased on reboot"),
    0x858458F6: ("ramfs", "an in-memory file system, erased on reboot"),
    0x958458F6: ("hugetlbfs", "an in-memory file system, erased on reboot"),
    0x794C7630: ("overlay", "a container layer, deleted with the container"),
    0x61756673: ("aufs", "a container layer, deleted with the container"),
}
_F_TYPE_MASK: Final = 0xFFFFFFFF


class _StatFs(ctypes.Structure):
    # On every Linux architecture except s390x, `struct statfs` starts with `f_type` as a long. We ignore the rest.
    _fields_ = (("f_type", ctypes.c_long), ("rest", ctypes.c_char * 512))


def untrusted_file_system(path: Path) -> str | None:
    """Describe the file system that holds `path` if it is unsafe for a guard, otherwise return None.

    Raises:
        OSError: If `statfs` fails.
    """
    buffer = _StatFs()
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.statfs(os.fsencode(path), ctypes.byref(buffer)) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), str(path))
    untrusted = _UNTRUSTED.get(buffer.f_type & _F_TYPE_MASK)
    if untrusted is None:
        return None
    name, description = untrusted
    return f"{name}: {description}"
