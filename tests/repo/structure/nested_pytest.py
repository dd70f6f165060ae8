"""Run pytest on sample tests, to test one of our plugins."""

import subprocess
import sys

from tests.support.markdown import repository


def run_with_plugin(plugin, directory, *options):
    """Run the tests in `directory` with only xdist and `plugin` loaded, and return the finished process."""
    plugins = ("-p", plugin, "-p", "xdist")
    command = [sys.executable, "-m", "pytest", *plugins, f"--basetemp={directory / 'temp'}", *options]
    environment = {"PYTHONPATH": str(repository()), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
