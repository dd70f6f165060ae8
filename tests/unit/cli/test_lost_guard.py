"""A lost guard or corrupt history file is reported as an error, never as new or empty."""

import json


def test_lost_guard_is_not_shown_as_new(ready):
    ready.activate().files.path.unlink()
    for command in (("state", "show"), ("guard", "show")):
        for form in ("text", "json"):
            ran = ready.at_home(*command, "--output", form)
            assert (ran.code, "the guard for chain testnet-1 is lost" in ran.out) == (1, True)
    assert "guard replace" in ready.refused("config", "check")


def test_corrupt_history_is_not_shown_as_empty(ready):
    file = ready.home / "data" / "@history"
    assert json.loads(ready.at_home("history", "-o", "json").out) == []
    file.write_bytes(b"\x00" * 100)
    assert (ready.at_home("history").code, ready.at_home("history").out) == (2, "")
    file.unlink()
    file.mkdir()
    assert ready.at_home("history").code == 2
