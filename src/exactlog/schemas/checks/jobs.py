"""The messages between `SchemaChecker` and its child process. Each is MessagePack, after a 4-byte length."""

from typing import IO, TypeAlias

import msgspec
from msgspec import Struct

from exactlog.core.schemas.state import Source


class Parse(Struct, frozen=True, tag=True):
    """Validates a schema. Without `is_strict`, it passes if another registry could have accepted it."""

    source: Source
    is_strict: bool


class Compare(Struct, frozen=True, tag=True):
    """Lists the reasons why `reader` cannot read all that `writer` writes. `is_reader_new` chooses their wording."""

    reader: Source
    writer: Source
    is_reader_new: bool
    is_lenient: bool


class Describe(Struct, frozen=True, tag=True):
    """Compiles a Protobuf schema."""

    source: Source


class Validate(Struct, frozen=True, tag=True):
    """Lists the reasons why a JSON Schema rejects a value."""

    source: Source
    value: bytes


Job: TypeAlias = Parse | Compare | Describe | Validate


class Parsed(Struct, frozen=True, tag=True):
    """A valid schema.

    Attributes:
        text: the form to store.
        fingerprint: equal for schemas that differ only in spelling. It ignores references, and is never stored.
    """

    text: str
    fingerprint: bytes


class Compared(Struct, frozen=True, tag=True):
    messages: list[str]


class Described(Struct, frozen=True, tag=True):
    """A serialized `FileDescriptorProto`."""

    descriptor: bytes


class Failed(Struct, frozen=True, tag=True):
    code: int
    message: str


Result: TypeAlias = Parsed | Compared | Described | Failed


def send(stream: IO[bytes], message: Job | Result) -> None:
    content = msgspec.msgpack.encode(message)
    stream.write(len(content).to_bytes(4, "big") + content)
    stream.flush()


def receive(stream: IO[bytes]) -> bytes | None:
    """Return the next message, or None if the other process has closed the stream."""
    size = int.from_bytes(stream.read(4), "big")
    content = stream.read(size)
    return content if size and len(content) == size else None
