"""The contents of a store's columns. Most are kafka-journal's. See `docs/formats/event_journal_store_format.md`.

    payload_type   "json", "text" or "binary"; null for an event without a payload
    payload_txt    the content of a json or text payload
    payload_bin    the content of a binary payload
    metadata       an event's metadata (see event_journal_format.py), or a snapshot's (snapshot_metadata_format.py)
    properties     {"reset": "true"} in the head row of a reset journal, otherwise null
    record_id      the incarnation; null for old journals, or the zero UUID where it is part of a key
    expire_after   nanoseconds, as a DURATION or an integer
    expire_on      a UTC date

SQLite has no sets, maps, dates or UUIDs. It stores tags as a JSON array, headers as a JSON object, and dates and UUIDs
as text.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple
from uuid import UUID

import msgspec

from exactlog.core.journal.payload import BinaryPayload, JsonPayload, Payload, TextPayload
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import ZERO_UUID
from exactlog.type_preparation import prepared

STORE_ID_SETTING: Final = "exactlog-store-id"
TOPIC_ID_SETTING: Final = "exactlog-topic-id:{topic}"
EPOCHS_SETTING: Final = "exactlog-epochs:{topic}"
SNAPSHOT_ENDS_SETTING: Final = "exactlog-snapshot-ends:{topic}"
APPLIED_END_SETTING: Final = "exactlog-applied-end:{topic}:{partition}"
CLOCK_SETTING: Final = "exactlog-clock:{scope}"
WRITE_TIMES_SETTING: Final = "exactlog-write-times:{topic}:{partition}"
PURGES_SETTING: Final = "exactlog-purges:{topic}:{partition}"

_RESET: Final = "reset"
_TRUE: Final = "true"

_encode: Final = msgspec.json.Encoder().encode
_decode_tags: Final = msgspec.json.Decoder(prepared(frozenset[str])).decode
_decode_purges: Final = msgspec.json.Decoder(prepared(dict[str, int])).decode
_decode_headers: Final = msgspec.json.Decoder(prepared(dict[str, str])).decode


class PayloadColumns(NamedTuple):
    """A payload as `payload_type`, `payload_txt` and `payload_bin`."""

    kind: str | None = None
    text: str | None = None
    content: bytes | None = None


def payload_columns(payload: Payload | None) -> PayloadColumns:
    """Convert a payload to its columns."""
    match payload:
        case None:
            return PayloadColumns()
        case TextPayload(content=text):
            return PayloadColumns("text", text)
        case JsonPayload(content=text):
            return PayloadColumns("json", text)
        case BinaryPayload(content=content):
            return PayloadColumns("binary", None, content)


def payload_of(columns: PayloadColumns) -> Payload | None:
    """Convert columns to a payload. Null content with a type is an empty payload, as some writers store it.

    Raises:
        DecodeError: the payload type is unknown.
    """
    match columns.kind:
        case None:
            return None
        case "text":
            return TextPayload(columns.text or "")
        case "json":
            return JsonPayload(columns.text or "")
        case "binary":
            return BinaryPayload(columns.content or b"")
        case kind:
            raise DecodeError(f'payload_type must be "json", "text" or "binary", not {kind!r}')


def properties_column(*, is_reset: bool) -> Mapping[str, str] | None:
    """Return the `properties` column of a head row."""
    return {_RESET: _TRUE} if is_reset else None


def is_reset_by(properties: Mapping[str, str] | None) -> bool:
    """Return whether the `properties` column marks the journal as reset. Other entries are ignored."""
    return properties is not None and properties.get(_RESET) == _TRUE


def incarnation_key(record_id: UUID | None) -> UUID:
    """Return a record id for use in a primary key, which cannot be null."""
    return record_id or ZERO_UUID


def incarnation_of_key(record_id: UUID) -> UUID | None:
    """Return the record id that a primary key column stands for."""
    return None if record_id == ZERO_UUID else record_id


# --- types that SQLite lacks ------------------------------------------------------------------------------------------


def tags_text(tags: frozenset[str]) -> str | None:
    """Encode tags as a sorted JSON array, or as null if there are none."""
    return _encode(sorted(tags)).decode() if tags else None


def tags_of(text: str | None) -> frozenset[str]:
    """Decode the `tags` column. Raises `DecodeError`."""
    try:
        return frozenset() if text is None else _decode_tags(text)
    except msgspec.DecodeError as error:
        raise DecodeError(f"the tags of an event are not a JSON array of strings: {error}") from None


def headers_text(headers: Mapping[str, str]) -> str | None:
    """Encode headers as a JSON object, or as null if there are none."""
    return _encode(dict(headers)).decode() if headers else None


def headers_of(text: str | None) -> Mapping[str, str]:
    """Decode the `headers` column. Raises `DecodeError`."""
    try:
        return {} if text is None else _decode_headers(text)
    except msgspec.DecodeError as error:
        raise DecodeError(f"the headers of an event are not a JSON object of strings: {error}") from None


def purges_text(purges: Mapping[str, int]) -> str:
    """Encode the offsets of purges by journal id, as a JSON object."""
    return _encode(dict(purges)).decode()


def purges_of(text: str | None) -> dict[str, int]:
    """Decode the setting with a partition's recent purges. Raises `DecodeError`."""
    try:
        return {} if text is None else _decode_purges(text)
    except msgspec.DecodeError as error:
        raise DecodeError(f"the recent purges of a partition are not a JSON object of offsets: {error}") from None


def uuid_text(value: UUID | None) -> str | None:
    """Encode an optional UUID as text."""
    return None if value is None else str(value)


def uuid_of(text: str | None) -> UUID | None:
    """Decode an optional UUID. Raises `DecodeError`."""
    try:
        return None if text is None else UUID(text)
    except ValueError:
        raise DecodeError(f"{text!r} is not a UUID") from None


def is_setting_of(key: str, topic: str) -> bool:
    """Return whether a setting ends with its topic. Clocks stay, because a new topic of that name must write later."""
    kind, *scope = key.split(":")  # a topic's name has no colon
    return kind.startswith("exactlog-") and scope[:1] == [topic] and not key.startswith(CLOCK_SETTING.format(scope=""))
