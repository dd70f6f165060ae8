"""The history dates only the liveness markers of earlier releases. It is on the disk, so it may have been restored."""

import os
from contextlib import closing

import pytest

from cmkms.config.home import Home
from cmkms.core.guard.liveness_marker import FOLDER, LivenessMarker, Mark
from cmkms.monitoring.history import History
from cmkms.replica.home.compat import open_marker


@pytest.mark.parametrize("left", [None, Mark(7, 1.0)], ids=["no marker", "old marker"])
def test_recent_stop_in_the_history_neither_creates_nor_renews_a_marker(tmp_path, left):
    home = Home(tmp_path)
    file_id = os.urandom(16)
    home.data_dir.mkdir()
    history = History(home.history_file)
    history.note("note", "a stopped")
    history.write()
    if left is not None:
        with closing(LivenessMarker(file_id)) as marker:
            marker.write(*left)
    with closing(open_marker(home, "a", file_id)) as marker:
        (FOLDER / f"cmkms-{file_id.hex()}").unlink()
        assert marker.found == left
