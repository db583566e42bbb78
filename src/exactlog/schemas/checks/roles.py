"""The roles of the two schemas of a comparison."""

from typing import NamedTuple


class Roles(NamedTuple):
    """Whether the reader and the writer are the `new` or the `old` schema.

    Attributes:
        is_lenient: whether a JSON Schema's writer is trusted to write only the properties that it names.
    """

    reader: str
    writer: str
    is_lenient: bool = False
