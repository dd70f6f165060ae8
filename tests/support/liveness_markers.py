"""Locate a guard's liveness marker, which tests delete to simulate a reboot."""

from cmkms.core.guard.liveness_marker import FOLDER
from judge.guard_files import read_watermark


def marker_path(watermark):
    """Return the path of the marker for the guard whose record `judge.guard_files.read_watermark` returned."""
    return FOLDER / f"cmkms-{watermark.nonce.hex()}"


def forget_markers(cluster):
    """Simulate a reboot of the hosts by deleting the guards' liveness markers."""
    for data in cluster.guard_files().values():
        marker_path(read_watermark(data)).unlink(missing_ok=True)
