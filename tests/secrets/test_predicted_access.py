"""After any sequence of edits, publications and hand-overs, a key server serves what `check` has predicted."""

from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.secrets.operated import APP, CURRENT, DEVELOPERS, IMAGES, KEYS, File, OperatedServer, predicted

developers = st.sampled_from(DEVELOPERS)
release = st.tuples(st.sampled_from(IMAGES), st.sampled_from(KEYS), st.sampled_from(["old", "new"]))
releases = st.lists(release, max_size=2, unique_by=lambda one: one[0]).map(tuple)
steps = st.tuples(
    st.sampled_from(["publish", "edit", "hand over", "change key", "delist", "restart", "publish"]),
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
                    "hand over": File(developer, releases, server.file.developer),
                    "change key": File(developer, releases),
                    "delist": File("", releases),
                }[action]
                install_as_predicted(server, new, approves)


def install_as_predicted(server, new, approves):
    before = server.served()
    output = server.check(new)
    passed = server.wait(new).exit_code == 0
    named = [image for image in IMAGES if f"image {image}" in output]
    revocations = count_revocations(server)
    server.install(new)
    after = server.served()
    assert predicted(output) == observed(before, after, named), output
    assert count_revocations(server) - revocations == output.count("permanently revokes")
    assert not passed or before.items() <= after.items()
    if "accept-developer" in output:
        if not approves:
            return
        passed = server.wait(new).exit_code == 0
        server.approve()
        approved = server.served()
        assert predicted(output, f"{APP}, only if approved") == observed(after, approved, named), output
        assert passed == (after.items() <= approved.items())
    assert server.wait(new).exit_code == 0


def count_revocations(server):
    return server.history().stdout.count("[revoked]")
