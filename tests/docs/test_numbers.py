"""Check that the figures and commands quoted in the documentation match the result files in docs/proof."""

import json
import re
import subprocess
from statistics import median

import pytest

from cmkms import __version__
from tests.support.markdown import repository
from tests.support.provenance import COMMIT

PROOF = repository() / "docs" / "proof"

QUOTED = {
    "simulation": ("seeds", "simulated_hours", "faults_in_all", "places_signed", "violations"),
    "kills": ("kills", "signatures", "condemned"),
    "power": ("cuts", "signatures", "violations"),
    "precommits": ("blocks", "holders_killed", "missed"),
    "soak": ("blocks", "leaders_killed"),
    "roster": ("states", "lives", "failed"),
    "verification": ("states",),
    "siege": ("lives", "failed"),
    "fuzzing": ("decoders", "inputs", "failures"),
    "core": ("lives", "signatures", "changes", "signed_twice"),
    "relay": ("simulated_hours", "faults", "signatures", "violations", "late"),
}
"""For each result file, the fields that its table row must quote. A collection is quoted by its length."""


def shown(value):
    """Format a number, or the length of a collection, as the tables do: 16,064,254."""
    count = value if isinstance(value, int | float) else len(value)
    return f"{count:,}"


def missing(row, fields, quoted):
    """Return the fields in `quoted` whose value does not appear in the row."""
    words = f" {row} ".replace(", ", " , ")
    return [name for name in quoted if f" {shown(fields[name])} " not in words]


def runs(fields):
    """Return the command (without `--json`) and commit of each run that a result file aggregates."""
    return [(run["command"].partition(" --json ")[0], run["commit"]) for run in fields.get("runs", [fields])]


@pytest.mark.parametrize("name", QUOTED)
def test_campaign_row_matches_result_file(name):
    rows = [line for line in (PROOF.parent / "SAFETY.md").read_text().splitlines() if f"(proof/{name}.json)" in line]
    assert len(rows) == 1, f"one row of docs/SAFETY.md links to proof/{name}.json"
    fields = json.loads((PROOF / f"{name}.json").read_text())
    assert missing(rows[0], fields, QUOTED[name]) == []
    assert any(f"`{command}" in rows[0] for command, _ in runs(fields)), "the command of the row is that of the file"


@pytest.mark.parametrize("file", sorted(PROOF.glob("*.json")), ids=lambda file: file.stem)
def test_every_result_records_its_commit(file):
    for _, commit in runs(json.loads(file.read_text())):
        assert re.fullmatch(r"[0-9a-f]{12}( or earlier)?", commit), "a result of code that nobody can check out"


def test_mutation_table_records_its_commit():
    assert re.search(r"from commit [0-9a-f]{12}( or earlier)?;", (PROOF / "mutations.md").read_text())


def test_recorded_commit_exists_in_git():
    if __version__ == COMMIT:
        pytest.skip("no git, or a tree that git does not read")
    commit = COMMIT.removesuffix(" and changes")
    subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=repository(), check=True)


def test_downtime_table_matches_result_file():
    measured = json.loads((PROOF / "liveness.json").read_text())
    page = (repository() / "benchmarks" / "README.md").read_text()
    assert runs(measured)[0][0] in page
    for name, blows in measured["cases"].items():
        silence, afterwards = (
            f"{median(each):.2f} / {max(each):.2f}"
            for each in ([blow[field] for blow in blows] for field in ("silence", "afterwards"))
        )
        assert f"| `{name}` | {silence} | {afterwards} |" in page


def test_outage_table_matches_result_file():
    measured = json.loads((PROOF / "outages.json").read_text())
    page = (PROOF.parents[1] / "benchmarks/README.md").read_text()
    assert runs(measured)[0][0] in page
    _, table = page.split("| Fault | Case | Without the relay |")
    for name, *reported in re.findall(r"^\| .+ \| `(.+)` \| (.*) \| (.*) \|$", table, re.MULTILINE):
        costs = [measured["cases"][name].get(how) for how in ("without", "with")]
        assert reported == [f"{max(cost['missed'])} missed, {max(cost['seconds'])} s" if cost else "" for cost in costs]


@pytest.mark.parametrize(
    ("document", "name", "field", "noun"),
    [("README.md", "kills", "kills", "process kills"), ("README.md", "power", "cuts", "simulated power")],
)
def test_readme_figure_matches_result_file(document, name, field, noun):
    text = " ".join((repository() / document).read_text().split())
    count = json.loads((PROOF / f"{name}.json").read_text())[field]
    assert f" {count:,} {noun} " in text


def test_model_checking_totals_match_results():
    page = (PROOF.parent / "spec" / "results.md").read_text()
    rows = [line.strip("| ").split(" | ") for line in page.splitlines() if line.startswith("| ")]
    states = [int(row[2].replace(",", "")) for row in rows if row[-1] == "holds"]
    broken = [row for row in rows if row[-1] == "VIOLATED"]
    text = (PROOF.parent / "SAFETY.md").read_text()
    assert f"{len(states)} configurations, {shown(sum(states))} states" in text
    assert f"{len(broken)} variants" in text


def test_checker_detects_wrong_number():
    assert missing("5,000 kills, 0 violations", {"kills": 5000, "condemned": []}, ("kills", "condemned")) == []
    assert missing("15,000 kills, 10 violations", {"kills": 5000, "condemned": []}, ("kills", "condemned")) == [
        "kills",
        "condemned",
    ]
