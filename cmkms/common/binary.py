"""Encodes values: a form for each kind of value, and records of forms. Big-endian. Pure.

A form reads only what it would write. A length never costs more memory than the bytes that came with it. `unpack` reads
bytes of others and raises PeerProtocolError. An exception of `write` (ValueError, KeyError, struct.error) is a bug.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final, Generic, TypeVar, cast, get_type_hints

from cmkms.core.errors import PeerError

T = TypeVar("T")


class PeerProtocolError(PeerError):
    """A replica sent an invalid message. This ends its session at most."""


class Form(Generic[T]):
    """The encoding of one kind of value. `type`: its class, if a `OneOf` contains it."""

    type: type[T]

    def write(self, value: T) -> bytes:
        raise NotImplementedError

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        """Return the value at `at`, and the index after it, which is beyond `data` if bytes are missing."""
        raise NotImplementedError

    def unpack(self, data: bytes, what: str = "a message", start: int = 0) -> T:
        """Return the value that fills `data` from `start` on. Raises PeerProtocolError, which names it `what`."""
        try:
            value, end = self.read(data, start)
        except KeyError as error:
            raise PeerProtocolError(f"{what}: {error} is not defined at this place") from None
        except (struct.error, IndexError):
            raise PeerProtocolError(f"{what}: it ends early, after {len(data)} bytes") from None
        except ValueError as error:
            raise PeerProtocolError(f"{what}: {error}") from None
        if end == (size := len(data)):
            return value
        if end > size:
            raise PeerProtocolError(f"{what}: it ends early, after {size} bytes of {end}")
        raise PeerProtocolError(f"{what}: {size - end} bytes too many")


class Fixed(Form[T]):
    """A value of one `struct` code. `put` and `take` convert it for `struct` and back."""

    def __init__(
        self, code: str, put: Callable[[T], object] | None = None, take: Callable[[Any], T] | None = None
    ) -> None:
        self.put, self.take = put, take
        self._size = int(code[:-1]) if code.endswith("s") and put is None else 0
        """The exact length of bytes, which `struct` would cut or pad silently."""
        self._struct = struct.Struct(">" + code)

    def write(self, value: T) -> bytes:
        packed: Any = value if self.put is None else self.put(value)
        if self._size and len(packed) != self._size:
            raise ValueError(f"{len(packed)} bytes in a place for {self._size}")
        return self._struct.pack(packed)

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        (value,) = self._struct.unpack_from(data, at)
        return (value if self.take is None else self.take(value)), at + self._struct.size


def exactly(size: int) -> Fixed[bytes]:
    return Fixed(f"{size}s")


def within(code: str, lowest: float, highest: float) -> Fixed[Any]:

    def check(value: float) -> float:
        if not lowest <= value <= highest:  # also false for what is not a number
            raise ValueError(f"{value} is out of range")
        return value

    return Fixed(code, check, check)


def numbered(values: Mapping[int, T]) -> Fixed[T]:
    """Return the form of a few values, each with a number that must never be used for another value."""
    numbers = {value: number for number, value in values.items()}
    is_number = all(value == number for value, number in numbers.items())
    return Fixed("B", None if is_number else numbers.__getitem__, values.__getitem__)


MAX_NUMBER: Final = 2**63 - 1
"""Heights, terms and indices stay below."""


def counted(number: int) -> int:
    """Check a number that others increment. Raises ValueError if its successor could not be encoded."""
    if number > MAX_NUMBER:
        raise ValueError(f"{number} is out of range")
    return number


U8: Final = Fixed[int]("B")
U32: Final = Fixed[int]("I")
U64: Final = Fixed[int]("Q", take=counted)
NUMBER: Final = within("Q", 0, MAX_NUMBER)
FLAG: Final = numbered({0: False, 1: True})


class Sized(Form[T]):
    """At most `limit` bytes after their length, which has the `struct` code `code`.

    `encode` and `decode` convert other values to bytes and back; both may raise ValueError.
    """

    def __init__(
        self,
        code: str,
        limit: int,
        encode: Callable[[T], bytes] | None = None,
        decode: Callable[[bytes], T] | None = None,
    ) -> None:
        self._limit, self._encode, self._decode = limit, encode, decode
        self._length = struct.Struct(">" + code)

    def write(self, value: T) -> bytes:
        data = cast("bytes", value) if self._encode is None else self._encode(value)
        _check_limit(len(data), self._limit)
        return self._length.pack(len(data)) + data

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        (length,) = self._length.unpack_from(data, at)
        _check_limit(length, self._limit)
        at += self._length.size
        taken = data[at : at + length]
        return cast("T", taken) if self._decode is None else self._decode(taken), at + length


def name(limit: int, code: str = "B") -> Sized[str]:
    """Return the form of a text that is compared."""
    return Sized(code, limit, str.encode, bytes.decode)


def plain(limit: int, *, least: int = 0) -> Sized[str]:
    """Return the form of a name that is dialled, shown, or part of a file name."""

    def check(data: bytes) -> str:
        if not _PLAIN.fullmatch(data) or len(data) < least:
            raise ValueError("a name that is none of a replica or host")
        return data.decode()

    return Sized("B", limit, str.encode, check)


_PLAIN: Final = re.compile(rb"[0-9A-Za-z_:.-]*")


def one_line(text: str) -> str:
    """Return a text of another replica on one line, without control characters."""
    if not text.isprintable():
        text = "".join(char if char.isprintable() else " " for char in text)
    return " ".join(text.split())


_WORD: Final = re.compile(r"[\w:/.@%+#\[\]-]*")
_MARKS: Final = str.maketrans('"`', "''")


def quoted(text: str) -> str:
    """Return a text of another replica in quotes that it cannot close. A single word, such as an address, needs none.

    It loses its backticks, because they mark the commands that cmkms advises and completes.
    """
    line = one_line(text)
    return line if _WORD.fullmatch(line) else '"{}"'.format(line.strip('"').translate(_MARKS))


def sentence(limit: int) -> Sized[str]:
    """Return the form of a text for people: cut when it is written, quoted when it is read."""

    def cut(text: str) -> bytes:
        return text.encode("utf-8", "replace")[:limit].decode("utf-8", "ignore").encode()

    return Sized("H", limit, cut, lambda data: quoted(data.decode()))


def of_length(*lengths: int, as_hex: bool = False) -> Sized[Any]:
    """Return the form of bytes of one of these lengths. `as_hex`: the value is their hexadecimal text."""

    def check(data: bytes) -> bytes:
        if len(data) not in lengths:
            raise ValueError(f"{len(data)} bytes in a place for {' or '.join(map(str, lengths))}")
        return data

    if as_hex:
        return Sized("B", max(lengths), lambda text: check(bytes.fromhex(text)), lambda data: check(data).hex())
    return Sized("B", max(lengths), check, check)


class Rest(Form[bytes]):
    """All remaining bytes, at most `limit`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit

    def write(self, value: bytes) -> bytes:
        _check_limit(len(value), self._limit)
        return value

    def read(self, data: bytes, at: int) -> tuple[bytes, int]:
        _check_limit(len(data) - at, self._limit)
        return data[at:], max(at, len(data))


# ------------------------------------------------------------------------------------------------------ composed values


class OrNone(Form[T | None]):
    """A value after the bytes `some`, or None, which is encoded as `none`."""

    def __init__(self, form: Form[T], *, none: bytes, some: bytes = b"") -> None:
        self._form, self._none, self._some = form, none, some

    def write(self, value: T | None) -> bytes:
        return self._none if value is None else self._some + self._form.write(value)

    def read(self, data: bytes, at: int) -> tuple[T | None, int]:
        if data.startswith(self._none, at):
            return None, at + len(self._none)
        if not data.startswith(self._some, at):
            raise ValueError("what may be missing is neither there nor missing")
        return self._form.read(data, at + len(self._some))


class Many(Form[tuple[T, ...]]):
    """At most `limit` values of one form after their number, which has the `struct` code `code`."""

    def __init__(self, code: str, limit: int, form: Form[T]) -> None:
        self._count, self._limit, self._form = struct.Struct(">" + code), limit, form

    def write(self, value: Sequence[T]) -> bytes:
        _check_limit(len(value), self._limit)
        return self._count.pack(len(value)) + b"".join([self._form.write(item) for item in value])

    def read(self, data: bytes, at: int) -> tuple[tuple[T, ...], int]:
        (count,) = self._count.unpack_from(data, at)
        _check_limit(count, self._limit)
        at += self._count.size
        values = []
        for _ in range(count):
            value, at = self._form.read(data, at)
            values.append(value)
        return tuple(values), at


class Record(Form[T]):
    """The fields of a Struct, each with its form, in this order.

    Without arguments, the annotations contain the forms, as in `height: Annotated[int, U64]`. `check` raises ValueError
    for an impossible combination.
    """

    def __init__(self, make: type[T], check: Callable[[T], None] | None = None, **fields: Form[Any]) -> None:
        self.type = make
        order: tuple[str, ...] = make.__match_args__  # type: ignore[attr-defined]  # a Struct has them
        if not fields:
            hints = get_type_hints(make, include_extras=True)
            fields = {field: hints[field].__metadata__[0] for field in order}
        if {*order} != {*fields}:
            raise TypeError(f"{make.__name__} has the fields {', '.join(order)}")
        self._check = check
        self._writes = [(attrgetter(field), form.write) for field, form in fields.items()]
        self._reads = [(field, form.read) for field, form in fields.items()]

    def write(self, value: T) -> bytes:
        return b"".join([write(get(value)) for get, write in self._writes])

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        parts = {}
        for field, read in self._reads:
            parts[field], at = read(data, at)
        value = self.type(**parts)
        if self._check is not None:
            self._check(value)
        return value, at


class OneOf(Form[T]):
    """A value of one of several kinds: a number for the kind, then its form. A value without a form is its kind alone.

    Unknown kinds from `optional_from` on are read as None.
    """

    def __init__(self, kinds: Mapping[int, Form[Any] | T], optional_from: int = 256) -> None:
        self._optional_from = optional_from
        self._values: dict[int, T] = {kind: row for kind, row in kinds.items() if not isinstance(row, Form)}
        self._kinds = {value: bytes((kind,)) for kind, value in self._values.items()}
        forms = {kind: row for kind, row in kinds.items() if isinstance(row, Form)}
        self._reads = {kind: form.read for kind, form in forms.items()}
        self._writes = {form.type: (bytes((kind,)), form.write) for kind, form in forms.items()}

    def write(self, value: T) -> bytes:
        row = self._writes.get(type(value))
        if row is None:
            return self._kinds[value]
        kind, write = row
        return kind + write(value)

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        kind = data[at]
        read = self._reads.get(kind)
        if read is not None:
            return read(data, at + 1)
        if kind in self._values:
            return self._values[kind], at + 1
        if kind < self._optional_from:
            raise ValueError(f"kind {kind} is not known")
        return cast("T", None), len(data)


def _check_limit(number: int, limit: int) -> None:
    if number > limit:
        raise ValueError(f"{number} in a place for {limit}")
