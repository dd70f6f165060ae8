"""Record the verdicts and exit statuses that a script sees in each state of the status gallery.

`released_codes.json` pins them. After adding a state to the gallery, pin it too, from the repository root:

    .venv/bin/python -m tests.repo.compat.codes

That never changes an existing entry. Edit one by hand only to correct a wrong result, and tell script authors about it.
"""

import json
from pathlib import Path

from tests.support.checks import observe
from tests.support.fake_replica import FakeReplica
from tests.support.states import ALL_STATES

PINNED = Path(__file__).with_name("released_codes.json")


def load_pinned():
    return json.loads(PINNED.read_text())


def _pin_new_states():
    pinned = load_pinned()
    with FakeReplica() as replica:
        pinned |= {title: observe(replica, title) for title in ALL_STATES if title not in pinned}
    lines = (f"  {json.dumps(title)}: {json.dumps(seen)}" for title, seen in pinned.items())
    PINNED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    _pin_new_states()
