"""The plugin with which `make test-all` fails on skipped tests."""

import pytest

from tests.repo.structure.nested_pytest import run_with_plugin

# The source of each module, and the name under which its skip is reported.
SKIPS = {
    "marker": ("@pytest.mark.skipif(True, reason='no tool')\ndef test(): ...", "test_marker.py::test"),
    "call": ("def test(): pytest.skip('no tool')", "test_call.py::test"),
    "fixture": ("@pytest.fixture\ndef tool(): pytest.skip('no tool')\ndef test(tool): ...", "test_fixture.py::test"),
    "xfail": ("@pytest.mark.xfail(run=False, reason='no tool')\ndef test(): ...", "test_xfail.py::test"),
    "module": ("pytest.skip('no tool', allow_module_level=True)", "test_module.py"),
    "import": ("pytest.importorskip('not_installed', reason='no tool')", "test_import.py"),
}

pytestmark = [pytest.mark.heavy, pytest.mark.parametrize("workers", [0, 1], ids=["serial", "xdist"])]


def run_pytest(directory, workers, kinds):
    (directory / "test_passing.py").write_text("def test(): ...")
    for kind in kinds:
        (directory / f"test_{kind}.py").write_text(f"import pytest\n{SKIPS[kind][0]}")
    return run_with_plugin("tests.support.fail_on_skip", directory, f"-n{workers}")


def test_run_without_skips_passes(tmp_path, workers):
    done = run_pytest(tmp_path, workers, [])
    assert done.returncode == pytest.ExitCode.OK, done.stdout + done.stderr


@pytest.mark.parametrize("kinds", [("marker", "call", "fixture", "xfail"), ("module", "import")], ids="-".join)
def test_skips_fail_the_run_and_are_listed_with_reasons(tmp_path, workers, kinds):
    done = run_pytest(tmp_path, workers, kinds)
    listed = [line for line in done.stdout.splitlines() if line.startswith("SKIPPED ")]
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert [line.split()[1] for line in listed] == sorted(SKIPS[kind][1] for kind in kinds), done.stdout + done.stderr
    assert all(line.endswith(" no tool") for line in listed)
