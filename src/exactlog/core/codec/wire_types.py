"""The types of the Kafka protocol, as annotations for the fields of messages.

Source: the protocol guide of Apache Kafka ("Protocol Primitive Types"), KIP-482 for compact types and tagged fields.
All integers are big-endian.

    type        bytes                                   flexible versions
    bool        1, zero is false                        same
    int8..64    1, 2, 4, 8                              same
    uint16, 32  2, 4                                    same
    float64     8                                       same
    uuid        16                                      same
    string      int16 length, UTF-8                     unsigned varint of length + 1, UTF-8
    bytes       int32 length, bytes                     unsigned varint of length + 1, bytes
    records     as bytes, decoded without a copy        same
    array       int32 count, elements                   unsigned varint of count + 1, elements
    structure   its fields; where nullable, an int8     its fields, then its tagged fields; the same int8
                of 1 before, or of -1 alone for null

Null is a length or count of -1, which is a varint of 0 in flexible versions.
"""

from struct import calcsize
from typing import Annotated, Final, TypeAlias
from uuid import UUID

from msgspec import Struct

API_VERSION_MAX: Final = 32_767  # versions are sent as int16
STRING_BYTES_MAX: Final = 32_767  # Kafka's limit, which also applies to compact strings

Buffer: TypeAlias = bytes | bytearray | memoryview
"""Bytes to decode or send. A memoryview must be contiguous and have one-byte items."""


class Versions(Struct, frozen=True):
    """An inclusive range of versions. It is empty if `lowest` is above `highest`."""

    lowest: int
    highest: int

    def __contains__(self, version: int) -> bool:
        return self.lowest <= version <= self.highest

    def within(self, other: Versions) -> Versions:
        """Return the intersection of the two ranges."""
        return Versions(max(self.lowest, other.lowest), min(self.highest, other.highest))


NO_VERSIONS: Final = Versions(0, -1)


def parse_versions(text: str) -> Versions:
    """Parse a range in Kafka's notation: `"3"`, `"0-5"`, `"3+"` or `"none"`."""
    if text == "none":
        return NO_VERSIONS
    if text.endswith("+"):
        return Versions(int(text[:-1]), API_VERSION_MAX)
    lowest, _, highest = text.partition("-")
    return Versions(int(lowest), int(highest or lowest))


class Fixed(Struct, frozen=True):
    """A fixed-size wire type.

    Attributes:
        name: Kafka's name for the type.
        code: its format code in the `struct` module.
    """

    name: str
    code: str

    @property
    def size(self) -> int:
        """The encoded size in bytes."""
        return calcsize(">" + self.code)


class Sized(Struct, frozen=True):
    """A length-prefixed wire type: `string`, `bytes` or `records`."""

    name: str


class Field(Struct, frozen=True):
    """The options of a message field. A field without options exists in all versions and is not tagged.

    Attributes:
        versions: the versions that have the field.
        nullable: the versions in which a `... | None` field may be null. The default is all of its versions.
        tag: the tag number of a tagged field.
        tagged: the versions in which the field is tagged. The default is all of its versions.
        ignorable: whether the value is dropped silently in a version without the field. If false, such a version
            can only encode the default value.
    """

    versions: str = "0+"
    nullable: str | None = None
    tag: int | None = None
    tagged: str | None = None
    ignorable: bool = False


Bool: TypeAlias = Annotated[bool, Fixed("bool", "?")]
Int8: TypeAlias = Annotated[int, Fixed("int8", "b")]
Int16: TypeAlias = Annotated[int, Fixed("int16", "h")]
Int32: TypeAlias = Annotated[int, Fixed("int32", "i")]
Int64: TypeAlias = Annotated[int, Fixed("int64", "q")]
Uint16: TypeAlias = Annotated[int, Fixed("uint16", "H")]
Uint32: TypeAlias = Annotated[int, Fixed("uint32", "I")]
Float64: TypeAlias = Annotated[float, Fixed("float64", "d")]
Uuid: TypeAlias = Annotated[UUID, Fixed("uuid", "16s")]
String: TypeAlias = Annotated[str, Sized("string")]
Bytes: TypeAlias = Annotated[bytes, Sized("bytes")]
Records: TypeAlias = Annotated[Buffer, Sized("records")]
