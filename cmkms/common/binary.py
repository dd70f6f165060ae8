"""Declarative, big-endian binary encoding for peer messages, built from one composable `Form` per value type.

A form decodes only bytes that it could have produced, and a length field never causes an allocation larger than the
input. Use `unpack` for untrusted input; it raises `PeerProtocolError`. An exception from `write` (`ValueError`,
`KeyError` or `struct.error`) indicates a bug.
"""

import re
import struct
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final, cast, get_type_hints

from cmkms.core.errors import PeerError


class PeerProtocolError(PeerError):
    """A peer sent an invalid message. At worst, this ends its session."""


class Form[T]:
    """The encoding of one type of value. `type` is the value's class, which `OneOf` needs for dispatch."""

    type: type[T]

    def write(self, value: T) -> bytes:
        raise NotImplementedError

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        """Return the value at offset `at` and the offset after it, which is past the end if `data` is truncated."""
        raise NotImplementedError

    def unpack(self, data: bytes, what: str = "a message", start: int = 0) -> T:
        """Decode a value that spans all of `data` from `start`, or raise a `PeerProtocolError` that mentions `what`."""
        try:
            value, end = self.read(data, start)
        except KeyError as error:
            raise PeerProtocolError(f"{what}: {error} is not a valid value for this field") from None
        except struct.error, IndexError:
            raise PeerProtocolError(f"{what}: truncated after {len(data)} bytes") from None
        except ValueError as error:
            raise PeerProtocolError(f"{what}: {error}") from None
        size = len(data)
        if end == size:
            return value
        if end > size:
            raise PeerProtocolError(f"{what}: truncated after {size} of {end} bytes")
        raise PeerProtocolError(f"{what}: {size - end} unexpected trailing bytes")


class Fixed[T](Form[T]):
    """A fixed-size value with one `struct` format code.

    `to_wire` and `from_wire` convert it before packing and after unpacking.
    """

    def __init__(
        self, code: str, to_wire: Callable[[T], object] | None = None, from_wire: Callable[[Any], T] | None = None
    ) -> None:
        self.to_wire = to_wire
        self.from_wire = from_wire
        is_raw_bytes = code.endswith("s") and to_wire is None  # For example, "32s" stands for 32 bytes.
        self._required_length = int(code[:-1]) if is_raw_bytes else 0
        """The required length of a bytes value, which `struct` would silently truncate or pad, or 0 for other types."""
        self._struct = struct.Struct(">" + code)

    def write(self, value: T) -> bytes:
        packed: Any = value if self.to_wire is None else self.to_wire(value)
        if self._required_length and len(packed) != self._required_length:
            raise ValueError(f"got {len(packed)} bytes, expected {self._required_length}")
        return self._struct.pack(packed)

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        (value,) = self._struct.unpack_from(data, at)
        if self.from_wire is not None:
            value = self.from_wire(value)
        return value, at + self._struct.size


def exactly(size: int) -> Fixed[bytes]:
    return Fixed(f"{size}s")


def within(code: str, lowest: float, highest: float) -> Fixed[Any]:
    """Return a form for a number with this `struct` format code, whose range is checked in both directions."""

    def check(value: float) -> float:
        if not lowest <= value <= highest:  # also rejects NaN
            raise ValueError(f"{value} is out of range")
        return value

    return Fixed(code, to_wire=check, from_wire=check)


def enumeration[T](values: Mapping[int, T]) -> Fixed[T]:
    """Return a one-byte form for `values`, given by number. A number must never be reassigned to another value."""
    numbers = {value: number for number, value in values.items()}
    if all(value == number for value, number in numbers.items()):
        # Values such as those of an IntEnum can be packed as they are, which saves a lookup.
        return Fixed("B", from_wire=values.__getitem__)
    return Fixed("B", to_wire=numbers.__getitem__, from_wire=values.__getitem__)


MAX_NUMBER: Final = 2**63 - 1
"""Upper bound on heights, terms and indices."""


def check_counter(number: int) -> int:
    """Return `number` unchanged, or raise `ValueError` if it is too large to be incremented and encoded safely."""
    if number > MAX_NUMBER:
        raise ValueError(f"{number} is out of range")
    return number


U8: Final = Fixed[int]("B")
U32: Final = Fixed[int]("I")
U64: Final = Fixed[int]("Q", from_wire=check_counter)
NUMBER: Final = within("Q", 0, MAX_NUMBER)
FLAG: Final = enumeration({0: False, 1: True})


class Sized[T](Form[T]):
    """A length-prefixed value of at most `limit` bytes. `code` is the `struct` format code of the length.

    `encode` and `decode` convert other types to and from bytes, and may raise `ValueError`.
    """

    def __init__(
        self,
        code: str,
        limit: int,
        encode: Callable[[T], bytes] | None = None,
        decode: Callable[[bytes], T] | None = None,
    ) -> None:
        self._limit = limit
        self._encode = encode
        self._decode = decode
        self._length_prefix = struct.Struct(">" + code)

    def write(self, value: T) -> bytes:
        data = cast("bytes", value) if self._encode is None else self._encode(value)
        _check_limit(len(data), self._limit)
        return self._length_prefix.pack(len(data)) + data

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        (length,) = self._length_prefix.unpack_from(data, at)
        _check_limit(length, self._limit)
        at += self._length_prefix.size
        end = at + length
        if self._decode is None:
            return cast("T", data[at:end]), end
        return self._decode(data[at:end]), end


def name(limit: int, code: str = "B") -> Sized[str]:
    """Return a form for a string that is used in comparisons and must therefore be preserved exactly."""
    return Sized(code, limit, str.encode, bytes.decode)


def plain(limit: int, *, least: int = 0) -> Sized[str]:
    """Return a form for a name that is safe to dial, display or use in a file name."""

    def check(data: bytes) -> str:
        if not _PLAIN.fullmatch(data) or len(data) < least:
            raise ValueError("invalid replica or host name")
        return data.decode()

    return Sized("B", limit, str.encode, check)


_PLAIN: Final = re.compile(rb"[0-9A-Za-z_:.-]*")


def inert(text: object) -> str:
    """Make text from another host or a device safe to include in a message.

    Control characters could forge a line, and backticks mark the commands that cmkms recommends and completes.
    """
    line = str(text).replace("`", "'")
    return line if line.isprintable() else "".join(char if char.isprintable() else " " for char in line)


_WORD_OR_QUOTED: Final = re.compile(r'[\w:/.@%+#\[\]-]*|"[^"]*"')


def quoted(text: str) -> str:
    """Make untrusted text `inert`, and put it in quotes so that it cannot pass for part of our own message.

    A single word, such as an address, needs no quotes, and neither does text that already has them.
    """
    line = " ".join(inert(text).split())
    needs_no_quotes = "`" not in text and _WORD_OR_QUOTED.fullmatch(line)
    if needs_no_quotes:
        return line
    escaped = line.replace('"', "'")
    return f'"{escaped}"'


def sentence(limit: int) -> Sized[str]:
    """Return a form for human-readable text, which is truncated when encoded and quoted when decoded."""

    def truncate(text: str) -> bytes:
        # Decoding again drops a character that the limit has split.
        return text.encode("utf-8", "replace")[:limit].decode("utf-8", "ignore").encode()

    return Sized("H", limit, truncate, lambda data: quoted(data.decode()))


def of_length(*lengths: int, as_hex: bool = False) -> Sized[Any]:
    """Return a form for bytes with one of the given lengths. With `as_hex`, the value is a hex string."""

    def check(data: bytes) -> bytes:
        if len(data) not in lengths:
            raise ValueError(f"got {len(data)} bytes, expected {' or '.join(map(str, lengths))}")
        return data

    if as_hex:
        return Sized("B", max(lengths), lambda text: check(bytes.fromhex(text)), lambda data: check(data).hex())
    return Sized("B", max(lengths), check, check)


class Rest(Form[bytes]):
    """All remaining bytes, up to `limit`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit

    def write(self, value: bytes) -> bytes:
        _check_limit(len(value), self._limit)
        return value

    def read(self, data: bytes, at: int) -> tuple[bytes, int]:
        _check_limit(len(data) - at, self._limit)
        return data[at:], max(at, len(data))  # An offset past the end is kept, so that `unpack` sees the truncation.


# ----------------------------------------------------------------------------------------------------- composite values


class OrNone[T](Form[T | None]):
    """An optional value, encoded either as `some` followed by the value or as `none`."""

    def __init__(self, form: Form[T], *, none: bytes, some: bytes = b"") -> None:
        self._form = form
        self._absent_tag = none
        self._present_tag = some

    def write(self, value: T | None) -> bytes:
        return self._absent_tag if value is None else self._present_tag + self._form.write(value)

    def read(self, data: bytes, at: int) -> tuple[T | None, int]:
        if data.startswith(self._absent_tag, at):
            return None, at + len(self._absent_tag)
        if not data.startswith(self._present_tag, at):
            raise ValueError("invalid presence marker for an optional value")
        return self._form.read(data, at + len(self._present_tag))


class Many[T](Form[tuple[T, ...]]):
    """A count-prefixed sequence of at most `limit` values. `code` is the `struct` format code of the count."""

    def __init__(self, code: str, limit: int, form: Form[T]) -> None:
        self._count_prefix = struct.Struct(">" + code)
        self._limit = limit
        self._form = form

    def write(self, value: Sequence[T]) -> bytes:
        _check_limit(len(value), self._limit)
        return self._count_prefix.pack(len(value)) + b"".join([self._form.write(item) for item in value])

    def read(self, data: bytes, at: int) -> tuple[tuple[T, ...], int]:
        (count,) = self._count_prefix.unpack_from(data, at)
        _check_limit(count, self._limit)
        at += self._count_prefix.size
        values = []
        for _ in range(count):
            value, at = self._form.read(data, at)
            values.append(value)
        return tuple(values), at


class Record[T](Form[T]):
    """A Struct, encoded field by field in the order given.

    If no fields are passed, their forms are taken from the annotations, as in `height: Annotated[int, U64]`. `check`
    raises `ValueError` for an invalid combination of values.
    """

    def __init__(self, struct_type: type[T], check: Callable[[T], None] | None = None, **fields: Form[Any]) -> None:
        self.type = struct_type
        field_names: tuple[str, ...] = struct_type.__match_args__  # type: ignore[attr-defined]  # Structs define it
        if not fields:
            # Each field is declared as `Annotated[type, form]`.
            hints = get_type_hints(struct_type, include_extras=True)
            fields = {field: hints[field].__metadata__[0] for field in field_names}
        if set(field_names) != set(fields):
            raise TypeError(f"{struct_type.__name__} has the fields {', '.join(field_names)}")
        self._check = check
        self._writers = [(attrgetter(field), form.write) for field, form in fields.items()]
        self._readers = [(field, form.read) for field, form in fields.items()]

    def write(self, value: T) -> bytes:
        return b"".join([write(get(value)) for get, write in self._writers])

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        values = {}
        for field, read in self._readers:
            values[field], at = read(data, at)
        value = self.type(**values)
        if self._check is not None:
            self._check(value)
        return value, at


class Remembered[T](Form[T]):
    """An immutable value that is sent again and again, and is therefore encoded and decoded only when it changes.

    `owner_of` returns what a value describes. Only the latest value of each owner is kept, since the earlier ones will
    not be sent again.
    """

    _MAX_VALUES: Final = 4096
    _PREFIX_BYTES: Final = 192
    """The bytes by which an encoding is looked up, because its length is unknown until it has been decoded."""

    def __init__(self, form: Form[T], owner_of: Callable[[T], bytes]) -> None:
        self._form = form
        self._owner_of = owner_of
        self._writer_for = lru_cache(self._MAX_VALUES)(lambda _owner: lru_cache(maxsize=1)(form.write))
        self._decoded: dict[bytes, tuple[bytes, T]] = {}
        self._prefixes: dict[bytes, bytes] = {}
        """Each owner's key in `_decoded`."""

    def write(self, value: T) -> bytes:
        return self._writer_for(self._owner_of(value))(value)

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        """Return the cached value if the input continues with its encoding, and otherwise decode and cache it."""
        prefix = data[at : at + self._PREFIX_BYTES]
        cached = self._decoded.get(prefix)
        if cached is not None:
            encoding, value = cached
            if data.startswith(encoding, at):
                return value, at + len(encoding)
        value, end = self._form.read(data, at)
        if len(self._prefixes) >= self._MAX_VALUES:
            self._decoded.clear()
            self._prefixes.clear()
        if end <= len(data):  # Otherwise the input is truncated.
            owner = self._owner_of(value)
            self._decoded.pop(self._prefixes.get(owner, prefix), None)
            self._prefixes[owner] = prefix
            self._decoded[prefix] = data[at:end], value
        return value, end


class OneOf[T](Form[T]):
    """A tagged union: a one-byte tag followed by that variant's encoding. A constant is encoded as its tag alone.

    Unknown tags at or above `optional_from` decode to None.
    """

    def __init__(self, variants: Mapping[int, Form[Any] | T], optional_from: int = 256) -> None:
        self._optional_from = optional_from
        self._constants: dict[int, T] = {
            tag: variant for tag, variant in variants.items() if not isinstance(variant, Form)
        }
        self._constant_tags = {value: bytes((tag,)) for tag, value in self._constants.items()}
        forms = {tag: variant for tag, variant in variants.items() if isinstance(variant, Form)}
        self._readers = {tag: form.read for tag, form in forms.items()}
        self._writers = {form.type: (bytes((tag,)), form.write) for tag, form in forms.items()}

    def write(self, value: T) -> bytes:
        writer = self._writers.get(type(value))
        if writer is None:  # The value is a constant.
            return self._constant_tags[value]
        tag, write = writer
        return tag + write(value)

    def read(self, data: bytes, at: int) -> tuple[T, int]:
        tag = data[at]
        read = self._readers.get(tag)
        if read is not None:
            return read(data, at + 1)
        if tag in self._constants:
            return self._constants[tag], at + 1
        if tag < self._optional_from:
            raise ValueError(f"unknown kind {tag}")
        return cast("T", None), len(data)  # An unknown optional variant is skipped, with the rest of the data.


def _check_limit(number: int, limit: int) -> None:
    if number > limit:
        raise ValueError(f"a length of {number} exceeds the limit of {limit}")
