"""The Kubernetes README covers every procedure in the manual, and the tests on a real cluster run all its commands."""

import re

import pytest

from tests.support.markdown import anchors, fences, links, repository, section
from tests.support.packaging import kubernetes_readme as readme

TEXT = (readme.RECIPE / "README.md").read_text()
BACKGROUND = {
    "OPERATING": "operating-a-cluster failure-behavior",
    "INCIDENTS": "incidents recovery-procedures",
    "KEYS": "key-management aws-kms message-size-limits key-states what-key-shares-protect what-happens-to-the-shares",
    "CHAINS": "chains supported-chains unsupported-chains",
    "reference/KEY_STORES": """
        key-stores how-each-store-was-tested credentials who-can-still-bypass-the-guards other-situations-with-aws-kms
        cost-of-aws-kms lagging-standbys message-size-limits
    """,
}
"""The headings that describe no procedure."""


@pytest.mark.parametrize("page", BACKGROUND)
def test_table_lists_every_procedure(page):
    listed = {link.partition(f"{page}.md#")[2] for link in links(section(TEXT, "Procedures in the manual"))}
    headings = anchors((repository() / "docs" / f"{page}.md").read_text())
    assert headings - listed == set(BACKGROUND[page].split())


def test_every_block_of_commands_is_run_on_a_cluster():
    tests = "".join(file.read_text() for file in repository().glob("tests/deploy/kubernetes/*.py"))
    used = [getattr(readme, name) for name in re.findall(r"\breadme\.([A-Z_]+)", tests)]
    used_words = [block.split() for block in used if isinstance(block, str)]
    scripts = [fence.text for fence in fences(TEXT) if fence.language == "sh"]
    assert [script for script in scripts if script.split() not in used_words] == []


def test_every_script_is_documented_and_executable():
    scripts = [script for script in readme.RECIPE.glob("*.sh") if script.name != "common.sh"]
    assert {*re.findall(r"\./([\w-]+\.sh)", TEXT)} == {script.name for script in scripts}
    assert all(script.stat().st_mode & 0o100 for script in scripts)
