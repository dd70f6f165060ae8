"""Build a sample of any problem in the catalog, with parameters that would upset a shell or a template."""

from datetime import UTC, datetime
from pathlib import PurePath
from typing import get_args, get_origin, get_type_hints

from cmkms.core.guard.roster_id import NO_ROSTER, RosterId
from cmkms.core.votes.hrs import HRS, end_of
from cmkms.problems import Problem, Verbatim

HOSTILE = "a b;$(c) {d}"
SAMPLES = {
    str: HOSTILE,
    int: 7,
    datetime: datetime(2026, 12, 21, tzinfo=UTC),
    float: 7.0,
    bool: True,
    PurePath: PurePath(HOSTILE),
    HRS: end_of(7),
    RosterId: NO_ROSTER,
}


def sample(kind):
    if get_origin(kind) is tuple:
        return (sample(get_args(kind)[0]),) * 2
    if kind in SAMPLES or kind is Problem:
        return SAMPLES.get(kind, Verbatim("a cause"))
    types = get_type_hints(kind)
    return kind(*(sample(types[name]) for name in kind.__struct_fields__))
