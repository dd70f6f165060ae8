"""Check that the map in tests/README.md matches the directories."""

import re

from tests.support.markdown import repository, section


def test_map_lists_every_test_directory():
    tests = repository() / "tests"
    directories = sorted(path.name for path in tests.glob("[a-z]*") if path.is_dir())
    table = section((tests / "README.md").read_text(), "Directories")
    assert re.findall(r"(?m)^\| `(\w+)/`", table) == directories
