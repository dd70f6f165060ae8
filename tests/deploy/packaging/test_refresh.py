"""`make results`, in a small repository where a script stands in for the campaigns."""

import os
import signal
import subprocess
import sys

import pytest

from release.proof import COVERAGE, digest, is_current
from release.refresh import CAMPAIGNS
from tests.support.packaging.small_repository import SmallRepository
from tests.support.timeouts import wait_until

CORE, FAILOVER, OUTAGES = (f"docs/design/proof/{name}.json" for name in ("core", "failover", "outages"))

# Like some real campaigns, this one writes its result before it has finished. Its last argument is the result's path.
CAMPAIGN = """#!/bin/sh
for result; do :; done
name=$(basename "$result" .json)
test "$name" = "$SKIPS" || echo "$DIGESTS" >"$result"
echo "start $name" >>"$JOURNAL"
test "$name" != "$HANGS" || exec sleep 100
sleep 0.3
echo "end $name" >>"$JOURNAL"
test "$name" != "$FAILS"
"""


@pytest.fixture
def repository(tmp_path):
    """A repository whose last commit made the results stale."""
    repository = SmallRepository(tmp_path / "repository", "0.1.0")
    repository.write("campaign", CAMPAIGN)
    repository.write("Makefile", "venv:\n\tinstall -D campaign .venv/bin/python\n")
    repository.write("cmkms/core/key.py", "")
    repository.commit()
    return repository


def start(repository, **behavior):
    root = repository.path
    (root.parent / "journal").write_text("")
    digests = " ".join(digest(patterns, root) for patterns in COVERAGE.values())
    variables = {"DIGESTS": digests, "JOURNAL": str(root.parent / "journal"), "TMPDIR": str(root.parent)}
    return subprocess.Popen(
        [sys.executable, "-m", "release.refresh", "core", "failover", "outages"],
        cwd=root,
        env=os.environ | variables | behavior,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    )


def refresh(repository, **behavior):
    with start(repository, **behavior) as process:
        return process.communicate()[0], process.returncode


def journal(repository):
    return (repository.path.parent / "journal").read_text().splitlines()


def current(repository):
    return {result for result in (CORE, FAILOVER, OUTAGES) if is_current(result, repository.path)}


def test_every_published_result_has_one_campaign():
    assert sorted(campaign.result for campaign in CAMPAIGNS) == sorted(COVERAGE)


def test_stale_results_are_refreshed_and_timed_campaigns_run_alone(repository):
    output, code = refresh(repository)
    assert (code, current(repository)) == (0, {CORE, FAILOVER, OUTAGES}), output
    assert journal(repository) == [
        f"{at} {name}" for name in ("core", "outages", "failover") for at in ("start", "end")
    ]


@pytest.mark.parametrize(("behavior", "message"), [("FAILS", "outages: FAILED"), ("SKIPS", "outages: wrote no result")])
def test_unsuccessful_campaign_stays_stale_without_stopping_the_others(repository, behavior, message):
    output, code = refresh(repository, **{behavior: "outages"})
    assert (code, current(repository)) == (1, {CORE, FAILOVER})
    assert message in output


@pytest.mark.parametrize("interruption", [signal.SIGINT, signal.SIGKILL])
def test_interrupted_run_resumes_with_the_unfinished_campaigns(repository, interruption):
    with start(repository, HANGS="failover") as process:
        wait_until(lambda: "start failover" in journal(repository), 30, "the last campaign starts", str)
        os.killpg(process.pid, interruption)
        assert "Traceback" not in process.communicate()[0]
    assert current(repository) == {CORE, OUTAGES}
    output, code = refresh(repository)
    assert (code, journal(repository)) == (0, ["start failover", "end failover"]), output


def test_uncommitted_code_is_refused_before_any_campaign(repository):
    repository.write("cmkms/core/key.py", "pass")
    output, code = refresh(repository)
    assert (code, journal(repository)) == (1, [])
    assert "uncommitted changes" in output
