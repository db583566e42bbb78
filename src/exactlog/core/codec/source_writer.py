"""A helper for generating a function's source: lines, indented blocks and unique names."""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache

from exactlog.core.codec.message_schema import FieldSchema, Message, is_flexible
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.limits import ARRAY_LAYOUTS_CACHED_MAX

_INDENT = "    "


@lru_cache(maxsize=ARRAY_LAYOUTS_CACHED_MAX)
def array_layout(code: str, count: int) -> struct.Struct:
    """Return the layout of `count` consecutive numbers of one type. Generated code calls this."""
    return struct.Struct(f">{count}{code}")


class SourceWriter:
    """Builds the source of one function for one version of a message.

    Attributes:
        subject: the name used in error messages, such as `ProduceRequest v9`.
        version: the message version.
        is_flexible: whether the version uses compact types and tagged fields.
        namespace: the globals of the generated function.
    """

    def __init__(self, message: type[Message], version: int, *, reserved: tuple[str, ...]) -> None:
        self.subject = f"{message.__name__} v{version}"
        self.version = version
        self.is_flexible = is_flexible(message, version)
        self.namespace: dict[str, object] = {}
        self._lines: list[str] = []
        self._depth = 0
        self._taken = set(reserved)

    def is_tagged(self, field: FieldSchema) -> bool:
        """Return whether the field is tagged in this version."""
        if self.version in field.tagged and not self.is_flexible:
            raise InvariantError(f"{self.subject}: {field.name} is tagged in a version that is not flexible")
        return self.version in field.tagged

    def line(self, text: str) -> None:
        """Add a line at the current indentation."""
        self._lines.append(_INDENT * self._depth + text)

    @contextmanager
    def block(self, header: str) -> Iterator[None]:
        """Add a block header and indent the enclosed lines."""
        self.line(header)
        self._depth += 1
        yield
        self._depth -= 1

    def variable(self, preferred: str) -> str:
        """Reserve a unique variable name, adding a numeric suffix if necessary."""
        name, number = preferred, 1
        while name in self._taken:
            number += 1
            name = f"{preferred}_{number}"
        self._taken.add(name)
        return name

    def constant(self, preferred: str, value: object) -> str:
        """Add `value` to the function's globals and return its name, which must start with a capital or underscore."""
        name, number = preferred, 1
        while self.namespace.get(name, value) is not value:
            number += 1
            name = f"{preferred}_{number}"
        self.namespace[name] = value
        return name

    @property
    def source(self) -> str:
        """The source generated so far."""
        return "\n".join(self._lines) + "\n"
