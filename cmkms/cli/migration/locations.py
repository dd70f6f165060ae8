"""Locate the key and state files that another signer's configuration refers to.

A configured path may only be valid inside a container (`/tmkms/state/x.json`) or on another host, so we also look for
its trailing components relative to the configuration file. This host may have an unrelated file at the configured path
as well. If several candidates differ, none is chosen and the operator has to name one.
"""

import filecmp
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from cmkms.config.cutover_record import set_aside_path


class Files(Struct, frozen=True):
    """The files for one chain in one home, which may be missing or unreadable."""

    keys: tuple[Path, ...] = ()
    """Candidate key files. There is more than one only if their contents differ."""
    states: tuple[Path, ...] = ()
    """State files that all apply; the highest wins."""
    candidate_states: tuple[Path, ...] = ()
    """Candidate state files of which only one is correct. Used instead of `states`."""
    folder: Path = Path()
    """The configuration's directory, relative to which candidates were found."""

    def with_key(self, key: Path) -> Files:
        """Select one of `keys` and the matching state file: both inside `folder`, or both outside it."""
        is_key_inside = _is_inside(key, self.folder)
        same_side = tuple(path for path in self.candidate_states if _is_inside(path, self.folder) == is_key_inside)
        return Files((key,), same_side) if len(same_side) == 1 else replace(self, keys=(key,))


def locate(folder: Path, keys: Sequence[str], state: str) -> Files:
    """Resolve the key and state paths from a configuration in `folder`."""
    all_keys = [*_candidates(key, folder) for key in keys]
    distinct_keys = _distinct(all_keys)
    states = _distinct(_candidates(state, folder))
    # If both locations have the same key, one is a copy of the other, so both states belong to that key.
    has_same_key_twice = len(all_keys) > 1 and len(distinct_keys) == 1
    is_state_ambiguous = len(states) > 1 and not has_same_key_twice
    if is_state_ambiguous:
        return Files(distinct_keys, candidate_states=states, folder=folder)
    return Files(distinct_keys, states)


def locate_keys(folder: Path, keys: Sequence[str]) -> tuple[Path, ...]:
    return _distinct(path for key in keys for path in _candidates(key, folder))


def paths_beside(configured: str, folder: Path) -> list[Path]:
    """For the path `/a/b/c`, return `a/b/c`, `b/c` and `c` in the configuration's directory."""
    parts = [part for part in Path(configured).parts if part not in {"/", ".."}]
    return [folder.joinpath(*parts[start:]) for start in range(len(parts))]


def _candidates(configured: str, folder: Path) -> list[Path]:
    """Return the files that a configured path may refer to, or the path itself so that errors can name it."""
    named = folder / configured
    if os.path.isfile(_current(named)) and _is_inside(named, folder):  # noqa: PTH113 - never raises
        return [named]
    beside = paths_beside(configured, folder)
    readable = [path for path in (named, *beside) if os.access(_current(path), os.R_OK) and _current(path).is_file()]
    return readable or [named]


def _current(path: Path) -> Path:
    """Return where a file is now, which is elsewhere if it is a key that has been set aside."""
    return path if os.path.lexists(path) or not path.name else set_aside_path(path)


def _is_inside(path: Path, folder: Path) -> bool:
    """Return True if `path` is inside `folder`, either as written or with symlinks resolved."""
    return any(Path(form(path)).is_relative_to(form(folder)) for form in (os.path.abspath, os.path.realpath))


def _distinct(paths: Iterable[Path]) -> tuple[Path, ...]:
    """Return the paths without those whose contents repeat an earlier one's."""
    distinct: list[Path] = []
    for path in dict.fromkeys(paths):
        if not any(_are_equal(path, other) for other in distinct):
            distinct.append(path)
    return tuple(distinct)


def _are_equal(first: Path, second: Path) -> bool:
    try:
        return filecmp.cmp(_current(first), _current(second), shallow=False)
    except OSError:
        return False
