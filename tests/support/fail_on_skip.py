"""A pytest plugin that fails the run if anything was skipped. Enable it with `-p tests.support.fail_on_skip`.

It counts skipped modules and expected failures too. With xdist, the controller sees the reports of every worker.
"""

import pytest


class _Skips:
    def __init__(self):
        self._reasons = {}

    def pytest_runtest_logreport(self, report):
        if report.skipped:
            is_xfail = hasattr(report, "wasxfail")
            self._reasons[report.nodeid] = report.wasxfail if is_xfail else report.longrepr[2].removeprefix("Skipped: ")

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session):
        if self._reasons and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        if self._reasons:
            terminalreporter.section("this run fails because tests were skipped", red=True)
            for test, reason in sorted(self._reasons.items()):
                terminalreporter.line(f"SKIPPED {test} - {reason}")


def pytest_configure(config):
    config.pluginmanager.register(_Skips())
