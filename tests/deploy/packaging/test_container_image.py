"""Run the result of the Dockerfile like a container: as a non-root user, with a read-only root and one volume.

No real image is built. The host's programs stand in for the base image; see dockerfile_steps.py.
"""

import contextlib
import os
import signal
import time
from pathlib import Path

import pytest

from tests.support.packaging.dockerfile_steps import build, start, why_not_here
from tests.support.ports import free_port
from tests.support.timeouts import within

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(bool(why_not_here()), reason=f"the steps cannot run here: {why_not_here()}"),
]

REPOSITORY = Path(__file__).resolve().parents[3]
USER = 65532
VERSION = "1.2.3.dev4+g1a2b3c4d"
COMMAND_LIMIT_SECONDS = within(60.0)
READY_LIMIT_SECONDS = within(20.0)


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    return build(REPOSITORY / "Dockerfile", tmp_path_factory.mktemp("image"), VERSION=VERSION)


@pytest.fixture
def volume(tmp_path):
    home = tmp_path / "volume"
    home.mkdir(mode=0o700)
    os.chown(home, USER, USER)
    return home


def run(image, volume, *arguments):
    """Run the entry point to completion, like `docker run --rm IMAGE arguments...`."""
    process = start(image, [*image.entrypoint, *arguments], volume)
    output, _ = process.communicate(timeout=COMMAND_LIMIT_SECONDS)
    assert process.returncode == 0, output
    return output


@contextlib.contextmanager
def running(image, volume, *arguments, **environment):
    process = start(image, [*image.entrypoint, *image.command, *arguments], volume, **environment)
    try:
        yield process
    finally:
        process.kill()
        process.communicate(timeout=COMMAND_LIMIT_SECONDS)


def is_healthy(image, volume, **environment):
    """Run the image's health check with an unreachable HTTP proxy set, which the check must ignore."""
    process = start(image, image.health_check, volume, http_proxy="http://127.0.0.1:9", **environment)
    process.communicate(timeout=COMMAND_LIMIT_SECONDS)
    return process.returncode == 0


def test_version_comes_from_the_build_argument(image, volume):
    assert run(image, volume, "version").startswith(f"cmkms {VERSION} (")


def test_container_becomes_healthy_and_stops_on_sigterm(image, volume):
    run(image, volume, "init", "--standalone")
    run(image, volume, "key", "generate")
    http = free_port()
    node = free_port()
    url = f"http://127.0.0.1:{http}/healthz"
    arguments = ("--chain-id", "test-1", "--never-signed", "test-1", "--validator-addr", f"tcp://127.0.0.1:{node}")

    with running(image, volume, *arguments, CMKMS_HTTP_ADDR=f"127.0.0.1:{http}") as signer:
        deadline = time.monotonic() + READY_LIMIT_SECONDS
        while not (is_healthy(image, volume) and is_healthy(image, volume, HEALTHCHECK_URL=url)):
            assert signer.poll() is None, signer.communicate()[0]
            assert time.monotonic() < deadline, "not healthy in time"
        signer.send_signal(signal.SIGTERM)
        signer.wait(timeout=COMMAND_LIMIT_SECONDS)

    assert signer.returncode == 0


def test_three_containers_form_an_active_cluster(image, volume):
    # Running as non-root and disabling core dumps both affect how the TLS key is passed to OpenSSL.
    ids = ("node-0", "node-1", "node-2")
    http = {name: free_port() for name in ids}
    nodes = [word for name in ids for word in ("--replica", f"{name}=127.0.0.1:{free_port()}")]
    node = f"tcp://127.0.0.1:{free_port()}"
    common = ("--chain-id", "test-1", "--validator-addr", node, "--generate-key")
    run(image, volume, "cluster", "init", *nodes, *common, "--out", "/var/lib/cmkms/homes")

    with contextlib.ExitStack() as replicas:
        for name in ids:
            never = ("--never-signed", "test-1") if name == ids[0] else ()
            arguments = ("--home", f"/var/lib/cmkms/homes/{name}", *never)
            replicas.enter_context(running(image, volume, *arguments, CMKMS_HTTP_ADDR=f"127.0.0.1:{http[name]}"))
        asked = ("--http-addr", f"127.0.0.1:{http[ids[1]]}")
        said = run(image, volume, "cluster", "wait", "--all", "--timeout", f"{READY_LIMIT_SECONDS:g}", *asked)

    assert "can sign: test-1" in said
