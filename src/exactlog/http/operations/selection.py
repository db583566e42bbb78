"""The order and filters of a read of a whole topic, and the cursor that continues it."""

import base64
import re
import zlib
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.log.positions import ReadPosition
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.record_format import Record
from exactlog.http.limits import MIB
from exactlog.http.models import Count, Isolation, Order, PartitionIndex
from exactlog.http.operations.record_decoding import RecordDecoder
from exactlog.http.problems import invalid
from exactlog.type_preparation import prepared

_CURSOR_VERSION: Final = 1
_CURSOR_BYTES_MAX: Final = MIB  # after decompression
_JSON_ESCAPES: Final = (  # the characters that an encoder writes as \uXXXX, and the case of its hex digits
    (r"[^\x00-\x7f]+", str.lower),  # Python
    (r"[^\x00-\x7f]+", str.upper),  # Jackson
    (r"[^\x00-\x7f]+|[<>&']", str.lower),  # Jinja's tojson
    (r"[^\x00-\x7f]+|[<>&'+`]", str.upper),  # .NET
    (r"[<>&\u2028\u2029]", str.lower),  # Go
    (r"[<>&'=\u2028\u2029]", str.lower),  # Gson
)


class Selection(Struct, frozen=True, kw_only=True, array_like=True):
    """The order and filters of a read, named as the API's parameters. A record must pass every filter that is set."""

    order: Order = "newest"
    isolation: Isolation = "read_committed"
    partition: PartitionIndex | None = None
    since: Count | None = None
    until: Count | None = None
    key: str | None = None
    contains: str | None = None
    header: str | None = None


class RecordFilter:
    """Tests records against a selection, and rules out whole batches without decoding them.

    Args:
        stored_key: the exact bytes of the key, for a selection without `key`.

    Attributes:
        needles: sets of byte strings. The encoded records of a batch must contain one of each set for a match.
        content_needles: the same for keys and values. They do not apply to records that have a schema.
    """

    def __init__(self, selection: Selection, stored_key: bytes | None = None) -> None:
        self._since, self._until = selection.since, selection.until
        self._key = stored_key if selection.key is None else selection.key.encode()
        # The console shows only the payload of a key that Kafka Connect has wrapped with its schema.
        self._wrapped_ends = tuple(f'"payload":{gap}{selection.key}}}'.encode() for gap in ("", " ") if selection.key)
        self._decoded_keys = set() if selection.key is None else _json_spellings(selection.key)
        text = selection.contains or ""
        compact = text.replace('": ', '":')  # the console shows compact JSON with this space
        self._texts = (_escaped_forms(text) | _escaped_forms(compact)) - {b""}
        name, equals, value = (selection.header or "").partition("=")
        self._header_name = name if selection.header else None
        self._header_value = value.encode() if equals else None
        self.needles = [{each} for each in (self._header_value, name.encode()) if each]
        self.content_needles = [_escaped_forms(part) for part in text.split('": ') if part]
        if self._key:
            self.content_needles.append({self._key})

    def may_match(self, batch: BatchHeader) -> bool:
        """Return whether the batch's header allows a matching record."""
        is_too_old = self._since is not None and batch.max_timestamp < self._since and not batch.lacks_max_timestamp
        return batch.record_count > 0 and not is_too_old

    def matches(self, record: Record) -> bool:
        """Return whether the record passes every filter."""
        return self._has_time_and_header(record) and self._has_key(record) and self._has_text(record)

    async def matches_decoded(self, record: Record, decoder: RecordDecoder) -> bool:
        """Return whether the record passes every filter, with its stored bytes or with the JSON that is shown."""
        if not self._has_time_and_header(record):
            return False
        if not self._has_key(record) and await decoder.json_of(record, is_key=True) not in self._decoded_keys:
            return False
        if self._has_text(record):
            return True
        for is_key in (False, True):
            shown = await decoder.json_of(record, is_key=is_key)
            if shown is not None and any(text in shown for text in self._texts):
                return True
        return False

    def _has_key(self, record: Record) -> bool:
        if self._key is None or record.key == self._key:
            return True
        key = record.key or b""
        return key.startswith(b'{"schema":') and key.endswith(self._wrapped_ends)

    def _has_text(self, record: Record) -> bool:
        return not self._texts or any(_contains(record, text) for text in self._texts)

    def _has_time_and_header(self, record: Record) -> bool:
        return (
            (self._since is None or record.timestamp_ms >= self._since)
            and (self._until is None or record.timestamp_ms < self._until)
            and (self._header_name is None or self._has_header(record))
        )

    def _has_header(self, record: Record) -> bool:
        return any(name == self._header_name and self._header_value in {None, value} for name, value in record.headers)


def _escaped_forms(text: str) -> set[bytes]:
    """Return text in UTF-8, and as common encoders of JSON spell it."""

    def escape(found: re.Match[str], case: Callable[[str], str]) -> str:
        units = found[0].encode("utf-16-be").hex(" ", 2).split()
        return "".join(f"\\u{case(unit)}" for unit in units)

    escaped = (re.sub(pattern, partial(escape, case=case), text) for pattern, case in _JSON_ESCAPES)
    return {each.encode() for each in (text, *escaped)}


def _json_spellings(text: str) -> set[bytes]:
    """Return the compact JSON that a typed key can mean: a string, or else the JSON value that it spells."""
    spellings = {msgspec.json.encode(text)}
    with suppress(msgspec.DecodeError, RecursionError):
        spellings.add(msgspec.json.format(text.encode(), indent=-1))
    return spellings


def _contains(record: Record, text: bytes) -> bool:
    if text in (record.value or b"") or text in (record.key or b""):
        return True
    return bool(record.headers) and any(
        text in (value or b"") or text in name.encode() for name, value in record.headers
    )


class Cursor(Struct, frozen=True, array_like=True, tag=_CURSOR_VERSION):
    """A selection, and a `ReadPosition` for each of its partitions. They are stored by column, which compresses well.

    Newest first, an offset is the exclusive end of the unread records. So in either order the offsets divide each
    partition at the same point, and the opposite order reads the other side.

    Attributes:
        has_turned: whether the order was ever reversed. The offsets may then be below records that were already
            deleted when the read began, so deleted records are not reported as a loss.
    """

    topic: str
    selection: Selection
    topic_id: str | None
    offsets: list[Count]
    epochs: list[Count | None]
    compacted_ends: list[Count]
    stable_ends: list[Count]
    has_turned: bool = False

    def __post_init__(self) -> None:
        if not len(self.offsets) == len(self.epochs) == len(self.compacted_ends) == len(self.stable_ends):
            raise ValueError("its columns differ in length")

    @classmethod
    def at(cls, topic: str, selection: Selection, positions: list[ReadPosition], *, has_turned: bool) -> Cursor:
        """Return the cursor for these positions, which are in partition order."""
        offsets, epochs = [each.offset for each in positions], [each.epoch for each in positions]
        compacted, stable = [each.compacted_end for each in positions], [each.stable_end for each in positions]
        return cls(topic, selection, positions[0].topic_id, offsets, epochs, compacted, stable, has_turned)

    def turned(self) -> Cursor:
        """Return the cursor that reads from the same point in the opposite order."""
        order = "oldest" if self.selection.order == "newest" else "newest"
        return replace(self, selection=replace(self.selection, order=order), has_turned=True)

    def position(self, index: int) -> ReadPosition:
        """Return the position in a partition. Nothing was read of a partition that was added later."""
        if index >= len(self.offsets):
            return ReadPosition(0, self.topic_id)
        return ReadPosition(
            self.offsets[index], self.topic_id, self.epochs[index], self.compacted_ends[index], self.stable_ends[index]
        )


def print_cursor(cursor: Cursor) -> str:
    """Encode a cursor as text that needs no escaping in a URL."""
    return base64.urlsafe_b64encode(zlib.compress(msgspec.msgpack.encode(cursor))).decode().rstrip("=")


def parse_cursor(text: str) -> Cursor:
    """Decode the result of `print_cursor`, or raise a 400 problem."""
    try:
        inflater = zlib.decompressobj()
        content = inflater.decompress(base64.urlsafe_b64decode(text + "=="), _CURSOR_BYTES_MAX)
        if not inflater.eof:
            raise ValueError("it is incomplete")
        return msgspec.msgpack.decode(content, type=prepared(Cursor))
    except (ValueError, RecursionError, zlib.error, msgspec.DecodeError) as error:
        raise invalid("the cursor is not valid", "Pass the next_cursor of a response unchanged.") from error
