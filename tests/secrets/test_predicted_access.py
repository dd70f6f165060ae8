"""After any sequence of edits, reorderings, publications and hand-overs, a key server serves what `check` predicted."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.secrets.operated import (
    APP,
    CURRENT,
    DEVELOPERS,
    IMAGES,
    KEYS,
    File,
    OperatedServer,
    predicted,
    predicted_defaults,
)

developers = st.sampled_from(DEVELOPERS)
release = st.tuples(st.sampled_from(IMAGES), st.sampled_from(KEYS), st.sampled_from(["old", "new"]))
UPGRADE = (("first-image", "current", "old"), CURRENT)
"""Two releases with the same key, so that their order matters."""
releases = st.lists(release, max_size=2, unique_by=lambda one: one[0]).map(tuple) | st.permutations(UPGRADE).map(tuple)
steps = st.tuples(
    st.sampled_from(["publish", "edit", "reorder", "hand over", "change key", "delist", "restart", "publish"]),
    developers,
    releases,
    st.booleans(),
)


def observed(before, after, named):
    return sorted(
        (
            who[0] if who[0] in named else "",
            who[1],
            "gains" if who not in before else "gets" if who in after else "loses",
        )
        for who in before | after
        if before.get(who) != after.get(who)
    )


def changed_defaults(before, after):
    return {key: image for key, image in after.items() if before.get(key, image) != image}


@pytest.mark.timeout(600)  # It takes 45 s of CPU time, which it shares with the other workers.
@example([("edit", "ann", UPGRADE, False), ("reorder", "ann", (), False)])
@example([("edit", "ann", UPGRADE, False), ("change key", "bob", UPGRADE[::-1], True)])
@example([("delist", "ann", (), False), ("change key", "bob", (CURRENT,), True)])  # The pin outlasts the listing.
@settings(max_examples=30)
@given(st.lists(steps, min_size=6, max_size=10))
def test_check_predicts_what_is_served_afterward(tmp_path_factory, steps):
    with OperatedServer(tmp_path_factory.mktemp("server"), File("ann")) as server:
        for action, developer, releases, approves in steps:
            if action == "restart":
                server.restart()
            elif action == "publish":
                server.publish(server.file.developer or developer, *(releases or [CURRENT]))
            else:
                new = {
                    "edit": server.file._replace(releases=releases),
                    "reorder": server.file._replace(releases=server.file.releases[::-1]),
                    "hand over": File(developer, releases, server.file.developer),
                    "change key": File(developer, releases),
                    "delist": File("", releases),
                }[action]
                install_as_predicted(server, new, approves)


def install_as_predicted(server, new, approves):
    before = server.served()
    old_defaults = server.default_images()
    output = server.check(new)
    waited = server.wait(new)
    named = [image for image in IMAGES if f"image {image}" in output]
    revocations = count_revocations(server)
    server.install(new)
    after = server.served()
    defaults = server.default_images()
    assert predicted(output) == observed(before, after, named), output
    assert predicted_defaults(output) == changed_defaults(old_defaults, defaults), output
    assert count_revocations(server) - revocations == output.count("permanently revokes")
    if (before, old_defaults) != (after, defaults):
        assert waited.stderr, "`wait` was silent although the file had not taken effect"
    lists_application = bool(new.developer or new.releases)
    if not lists_application:
        assert waited.exit_code == 0
    elif takes_away(before, after, changed_defaults(old_defaults, defaults)):
        assert waited.exit_code == 1
    if "accept-developer" in output:
        if not approves:
            return
        waited = server.wait(new)
        server.approve()
        approved = server.served()
        new_defaults = changed_defaults(defaults, server.default_images())
        assert predicted(output, f"{APP}, only if approved") == observed(after, approved, named), output
        assert predicted_defaults(output, f"{APP}, only if approved") == new_defaults, output
        assert waited.exit_code == takes_away(after, approved, new_defaults)
    assert server.wait(new).exit_code == 0


def takes_away(before, after, new_defaults):
    """Return True if a change does more than add releases: it removes, alters or reorders those that were served."""
    is_reordered = any((image, key) in before for key, image in new_defaults.items())
    return is_reordered or not before.items() <= after.items()


def count_revocations(server):
    return server.history().stdout.count("[revoked]")
