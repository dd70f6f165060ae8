"""Prevent objects that hold private keys from being copied or pickled by accident."""

from typing import NoReturn


class Unpicklable:
    """Base class for objects that cannot be pickled or copied."""

    __slots__ = ()

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"{type(self).__name__} holds a secret and cannot be pickled or copied")
