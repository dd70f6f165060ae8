"""Find a chain's guard files in a home directory without rereading every other chain's files."""

import os
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from cmkms.config.home import Home
from cmkms.core.guard.record_file import readable_record
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.votes.names import KeyId, chain_of, signs_for


class GuardIndex:
    """Caches which key each guard directory in a home belongs to.

    Every lookup lists the data directory again, so it finds newly created guards as well as those of removed chains.
    Only a readable guard in the directory named after its key is indexed. Any other guard, such as one that an operator
    has moved aside, is read on every lookup. The records themselves are never cached.
    """

    def __init__(self) -> None:
        self._indexed: set[str] = set()
        self._by_chain: defaultdict[str, set[str]] = defaultdict(set)

    def guards_beside(self, home: Home, key_id: KeyId) -> Iterator[tuple[Path, GuardRecord]]:
        """Yield the readable guards that may sign for the same chain as this key, sorted by path."""
        try:
            names = set(os.listdir(home.data_dir))  # noqa: PTH208 - a Path per entry is ten times slower
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return
        chain_ids = (key_id, chain_of(key_id))
        # Read the directories that are not indexed yet, and the indexed ones that belong to this chain.
        candidates = names - self._indexed
        for chain_id in chain_ids:
            candidates |= self._by_chain[chain_id]
        for name in sorted(candidates):
            path = home.data_dir / name / "guard"
            record = readable_record(path) if os.path.lexists(path) else None
            if record is None:
                continue
            is_in_own_directory = path == home.guard_file(record.key_id)
            if is_in_own_directory:
                self._indexed.add(name)
                self._by_chain[record.key_id].add(name)
                self._by_chain[chain_of(record.key_id)].add(name)
            if any(signs_for(record.key_id, chain_id) for chain_id in chain_ids):
                yield path, record
