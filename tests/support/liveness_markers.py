"""Locate a guard's liveness marker, which tests delete to simulate a reboot."""

from cmkms.core.guard.liveness_marker import FOLDER


def marker_path(watermark):
    """Return the path of the marker for the guard whose record `judge.guard_files.read_watermark` returned."""
    return FOLDER / f"cmkms-{watermark.nonce.hex()}"
