"""The words for the two schemas of a comparison."""

from typing import NamedTuple


class Roles(NamedTuple):
    """Whether the reader and the writer are the `new` or the `old` schema."""

    reader: str
    writer: str
