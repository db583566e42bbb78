"""Stops reading a JSON body at the first record, offset or header beyond the limits.

msgspec checks an array's length only after it has built every element, and a body can hold millions of empty records.
"""

from contextlib import suppress
from itertools import count

import msgspec
from msgspec import Raw, Struct

from exactlog.http.limits import HEADERS_PER_REQUEST_MAX, RECORDS_PER_REQUEST_MAX
from exactlog.http.problems import ProblemError, invalid
from exactlog.type_preparation import prepared


def check_item_counts(text: str) -> None:
    """Raise a `ProblemError` if a body has too many items. Other faults are left to the decoder of its type."""
    if text.count(",") < RECORDS_PER_REQUEST_MAX:
        return
    records, offsets, header_count = count(1), count(1), 0

    class Record(Struct, gc=False):
        headers: list[Raw] | dict[str, Raw] = []

        def __post_init__(self) -> None:
            nonlocal header_count
            header_count += len(self.headers)
            if next(records) > RECORDS_PER_REQUEST_MAX:
                raise _too_many("records", RECORDS_PER_REQUEST_MAX)
            if header_count > HEADERS_PER_REQUEST_MAX:
                raise _too_many("headers", HEADERS_PER_REQUEST_MAX)

    class Offset(Struct, gc=False):
        def __post_init__(self) -> None:
            if next(offsets) > RECORDS_PER_REQUEST_MAX:
                raise _too_many("offsets", RECORDS_PER_REQUEST_MAX)

    outline = msgspec.defstruct("Outline", [("records", list[Record], []), ("offsets", list[Offset], [])])
    with suppress(msgspec.DecodeError, RecursionError):
        msgspec.json.decode(text, type=prepared(outline))


def _too_many(items: str, limit: int) -> ProblemError:
    return invalid(f"invalid body: it has more than {limit} {items}", f"Send the {items} in several requests.")
