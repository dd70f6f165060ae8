"""Check that the documentation quotes the results in docs/design/proof, and that the results support its claims.

Whether they come from the present code is for `release/proof.py` to check, so that a code change does not fail here.
"""

import re
import subprocess
from statistics import median

import pytest

from cmkms import __version__
from docgen.figures import fill, result
from release.proof import COVERAGE
from tests.support.markdown import repository
from tests.support.provenance import COMMIT


def test_table_row_without_a_result_is_an_error():
    page = "## Gaps\n\n| Fault | Gap |\n|---|---|\n| Killed (`kill`) | 1 |\n"
    assert fill(page, {"Gaps": [("`kill`", ["2"])]}) == page.replace("| 1 |", "| 2 |")
    with pytest.raises(ValueError, match="names 0 results"):
        fill(page, {"Gaps": [("`freeze`", ["2"])]})


def test_release_checks_every_published_result():
    published = {f"docs/design/proof/{file.name}" for file in (repository() / "docs/design/proof").iterdir()}
    assert published - COVERAGE.keys() == {"docs/design/proof/README.md"}


@pytest.mark.parametrize("name", [name for name in COVERAGE if name.startswith("docs/design/proof/")])
def test_result_records_a_commit_without_local_changes(name):
    text = (repository() / name).read_text()
    assert re.search(r'"commit": "[0-9a-f]{12}"', text)


def test_recorded_commit_exists_in_git():
    if __version__ == COMMIT:
        pytest.skip("no git, or a tree that git does not read")
    commit = COMMIT.removesuffix(" and changes")
    subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=repository(), check=True)


@pytest.mark.parametrize(
    ("name", "field"),
    [
        ("core", "signed_twice"),
        ("fuzzing", "failures"),
        ("power", "violations"),
        ("precommits", "missed"),
        ("relay", "violations"),
        ("roster", "failed"),
        ("siege", "failed"),
        ("simulation", "violations"),
    ],
)
def test_published_campaign_found_no_failure(name, field):
    assert not result(name)[field]


def test_every_seeded_bug_was_detected():
    assert result("mutations")["detected"] == len(result("mutations")["bugs"])


def readme_claims():
    """Return the passages that the README must contain, given the results."""
    latency = {row["signer"]: f"{row['p50']:.1f} ms" for row in result("latency")["signers"]}
    gaps = [one["silence_ms"] for one in result("failover")["faults"] if one["case"] == "kill -9, leader, relay"]
    tmkms, cmkms = result("power_comparison")["signers"].values()
    return [
        f"{result('kills')['kills']:,} process kills",
        f"{result('power')['cuts']:,} simulated power failures",
        f"all {len(result('mutations')['bugs'])} bugs that we deliberately injected",
        f"in about {round(median(gaps), -1):.0f} ms with the relay",
        f"[{cmkms['power failures']} worst-case power failures]",
        f"tmkms double-signed {tmkms['double-signs']} times, and cmkms {cmkms['double-signs']} times",
        f"takes {latency['tmkms']}, against {latency['x3 relay']} for three replicas behind the relay",
        f"Without the relay, they take {latency['x3 at leader']} ({latency['x3 shares']} with key shares)",
    ]


def test_readme_quotes_the_published_results():
    readme = " ".join((repository() / "README.md").read_text().split())
    assert [claim for claim in readme_claims() if claim not in readme] == []
