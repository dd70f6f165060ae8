"""Start from a doubt, use a command once, twice and on a second replica, and request the doubtful vote each time."""

import pytest

from tests.process.faults.doubts.halted_chain import halted_site, next_signer_signs
from tests.process.faults.doubts.starts import TRUST_AFTER
from tests.process.faults.doubts.uses import USES

_ATTEMPTS = 5
"""How often a confirmation is repeated. A busy host can pause a replica for long enough to void one."""
_FROM_BOTH_DOUBTS = {"activate_again", "add_replica", "allow_height", "allow_height_while_stopped", "export"}
"""The uses that the gate tries from both doubts. To save time, it tries every other use from only one of them."""


def half_of_the_uses(half):
    """Return every use as a test parameter, and mark those outside this half (0 or 1) as slow."""
    return [
        pytest.param(use, id=name, marks=() if index % 2 == half or name in _FROM_BOTH_DOUBTS else pytest.mark.slow)
        for index, (name, use) in enumerate(USES.items())
    ]


async def check_use(directory, start, use):
    async with halted_site(directory) as site:
        await site.create(use.size, *use.flags)
        await start(site)
        if use.node_waits:
            assert not await site.signs_doubtful_vote()
        site.commands.clear()
        if use.confirms:
            await _check_confirmation(site, use)
        else:
            await _check_doubt_stands(site, start, use)
        lines = [" ".join(words) for words, _ in site.commands]
        not_run = [
            name for name in use.commands if name != "start" and not any(line.startswith(name) for line in lines)
        ]
        assert not_run == []


async def _check_doubt_stands(site, start, use):
    first = site.members[0]
    second = site.members[1] if len(site.members) > 1 else first
    for run, replica in enumerate((first, first, second)):
        await use.perform(site, replica, run)
        await site.connected()
        assert not await site.signs_doubtful_vote(), f"the cluster signed after run {run}"
        assert [state for state in site.written_states() if next_signer_signs(state)] == []
        is_ours = not any("export" in str(member.chain["waiting_for"]) for member in site.members)
        if is_ours:  # Another signer's doubt takes more to end than a reboot's, so no guard may trade it for that.
            assert set(site.trusts) <= {TRUST_AFTER[start], "unproven", None}


async def _check_confirmation(site, use):
    for run in range(_ATTEMPTS):
        await use.perform(site, site.members[0], run)
        if await site.signs_doubtful_vote():
            return
    raise AssertionError("the vote was not signed after a confirmation")
