"""After any sequence of publications and changes to the file, a key server serves what `check` predicted."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.secrets.operated import CURRENT, DEVELOPERS, IMAGES, KEYS, File, OperatedServer, predicted

pytestmark = pytest.mark.heavy

release = st.tuples(st.sampled_from(IMAGES), st.sampled_from(KEYS), st.sampled_from(["old", "new"]))
steps = st.tuples(
    st.sampled_from(["publish", "hand over", "change key", "approve", "delist", "copy", "restart", "publish"]),
    st.sampled_from(DEVELOPERS),
    st.lists(release, min_size=1, max_size=2, unique_by=lambda one: one[0]),
)


@pytest.mark.timeout(600)  # It shares the processors with the other workers.
@example(
    [(action, "ann", [CURRENT]) for action in ("publish", "copy", "restart", "change key", "delist", "change key")]
)
@settings(max_examples=20)
@given(st.lists(steps, min_size=6, max_size=10))
def test_newest_publication_is_served_unless_the_application_has_left_since(tmp_path_factory, steps):
    newest = {}
    with OperatedServer(tmp_path_factory.mktemp("server"), File("ann")) as server:
        for action, developer, releases in steps:
            if action == "restart":
                server.restart()
            elif action == "approve":
                if server.file.developer:
                    server.approve()
            elif action == "publish":
                if server.publish(server.file.developer or developer, *releases):
                    newest = {(image, key): value for image, key, value in releases}
            else:
                new = {
                    "hand over": File(developer, server.file.developer),
                    "change key": File(developer),
                    "delist": File(),
                    "copy": File(is_copy=True),
                }[action]
                install_as_predicted(server, new)
                if action == "delist":
                    newest = {}
            assert server.served() == (newest if server.file.developer else {})


def install_as_predicted(server, new):
    before = server.served()
    output = server.check(new)
    waited = server.wait(new)
    revocations = count_revocations(server)
    was_copy = server.file.is_copy
    server.install(new)
    after = server.served()
    changed = before.keys() ^ after.keys()
    assert predicted(output) == sorted((*who, "gains" if who in after else "loses") for who in changed), output
    if not was_copy:  # Neither file then names the application.
        assert count_revocations(server) - revocations == output.count("permanently revokes")
    if not new.is_copy:
        assert waited.exit_code == 1 or not changed
        assert server.wait(new).exit_code == ("accept-developer" in output)


def count_revocations(server):
    return server.history().stdout.count("[revoked]")
