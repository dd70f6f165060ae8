"""Preflight checks for a replica's home directory: permissions, file system, identity and keys."""

from collections.abc import Iterator

from cmkms.config.files import is_missing
from cmkms.config.model import NodeConfig
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.guard.activation_marker import readable_expected_guard
from cmkms.diagnosis.doctor import Finding
from cmkms.keys.guard_files import GuardFiles, missing_state
from cmkms.keys.key_stores import KeyStores
from cmkms.monitoring.verdict import Severity
from cmkms.problems import Problem, all_of
from cmkms.replica.home.guard_opening import inspect_guard
from cmkms.replica.home.guard_recovery import may_have_been_active
from cmkms.replica.home.key_loading import KeyNotGeneratedError, LoadedKey, check_size_limit, load_all_keys
from cmkms.replica.home.startup_checks import config_warnings, disk_problems, home_faults, leftover_keys


def diagnose_home(config: NodeConfig) -> Iterator[Finding]:
    """Report the results of the checks that `cmkms start` makes."""
    faults = home_faults(config)
    yield from (Finding(Severity.ERROR, "home", fault) for fault in faults)
    yield from (Finding(Severity.WARNING, "configuration", warning) for warning in config_warnings(config))
    yield from (Finding.of(Severity.WARNING, chain_id, problem) for chain_id, problem in leftover_keys(config))
    if not faults:
        yield Finding(Severity.GOOD, "home", f"{config.home.path} is private")
        for problem in disk_problems(config):
            yield Finding.of(Severity.WARNING if config.allow_unsafe_disk else Severity.ERROR, "disk", problem)


def diagnose_chains(config: NodeConfig, loaded: list[LoadedKey]) -> Iterator[Finding]:
    """Try to load each chain's key, appending those that succeed to `loaded`, and check its store's size limit."""
    for chain, loading in load_all_keys(config):
        try:
            opened = loading.result()
            loaded.append(opened)
            state_problem = None if may_have_been_active(opened.files) else missing_state(opened.files)
        except KeyNotGeneratedError as error:
            yield Finding(Severity.WARNING, chain.chain_id, str(error))
        except (OperatorError, UnavailableError) as error:
            yield Finding(Severity.ERROR, chain.chain_id, str(error))
        else:
            yield Finding(Severity.GOOD, chain.chain_id, f"loaded the key for validator {opened.key.address}")
            if state_problem:
                yield Finding(Severity.ERROR, chain.chain_id, str(state_problem))
        try:
            if is_missing(config.home.shares_marker(chain.id)):
                check_size_limit(KeyStores(config.home.path, config.key_stores), chain, chain.key)
        except OperatorError as error:
            yield Finding(Severity.WARNING, chain.chain_id, str(error))


def why_not_started(files: GuardFiles) -> Problem | None:
    """Return why `cmkms start` would refuse this guard, or None if it would start (perhaps without the guard)."""
    report = inspect_guard(files)
    marker = readable_expected_guard(files.marker_file)
    if not files.is_standalone and marker is not None and marker.is_of(files):
        return None  # A member of a cluster starts without its guard, and the others sign.
    if report.disabled is not None or not may_have_been_active(files):
        return None  # A replica starts with a disabled or inactive guard, and reports that in its status.
    return all_of(report.problems)
