"""The wheel: its contents, its dependencies and the command that it installs."""

import os
import subprocess
import sys
import sysconfig
import zipfile

COMMAND_LIMIT_SECONDS = 60


def content(wheel):
    with zipfile.ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def dist_info(wheel, name):
    [found] = [data for path, data in content(wheel).items() if path.endswith(f".dist-info/{name}")]
    return found.decode()


def test_wheel_contains_only_the_package(wheel):
    tops = {name.partition("/")[0] for name in content(wheel)}
    assert {top for top in tops if not top.endswith(".dist-info")} == {"cmkms"}


def test_wheel_contains_no_bytecode_or_secrets(wheel):
    found = [name for name in content(wheel) if name.endswith((".pyc", ".json", ".toml", ".key", ".pem"))]
    assert found == ["cmkms/problems/manual.toml"]


def test_wheel_requires_no_dev_dependencies(wheel):
    wanted = [line for line in dist_info(wheel, "METADATA").splitlines() if line.startswith("Requires-Dist: ")]
    assert wanted
    assert not [line for line in wanted if any(tool in line for tool in ("pytest", "ruff", "mypy", "hatchling"))]
    assert {line.partition("extra == ")[2] for line in wanted} == {"", "'aws'", "'pkcs11'", "'secrets'"}


def test_installed_command_runs_outside_the_repository(wheel, tmp_path):
    environment = tmp_path / "venv"
    run(sys.executable, "-m", "venv", "--without-pip", str(environment), cwd=tmp_path)
    python = environment / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--python", str(python))
    run(*pip, "install", "--no-deps", "--no-index", str(wheel), cwd=tmp_path)

    output = run(str(environment / "bin" / "cmkms"), "version", cwd=tmp_path, dependencies=True)
    where = run(str(python), "-c", "import cmkms; print(cmkms.__file__)", cwd=tmp_path, dependencies=True)

    assert f"\nVersion: {output.split()[1]}\n" in dist_info(wheel, "METADATA")
    assert where.startswith(str(environment))


def run(*command, cwd, dependencies=False):
    """Run a command. `dependencies` puts this environment's packages, but not the repository, on PYTHONPATH."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    if dependencies:
        environment["PYTHONPATH"] = sysconfig.get_path("platlib")
    done = subprocess.run(
        command, cwd=cwd, env=environment, check=False, capture_output=True, text=True, timeout=COMMAND_LIMIT_SECONDS
    )
    assert done.returncode == 0, done.stderr
    return done.stdout
