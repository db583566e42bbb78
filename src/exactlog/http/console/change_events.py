"""Shortens the JSON of Kafka Connect and Debezium for a record's line, which would otherwise show only a schema."""

from typing import Final

import msgspec
from msgspec import Raw

from exactlog.type_preparation import prepared

_BYTES_MAX: Final = 256 * 1024  # a page parses up to 100 keys and values on the event loop
_OPERATIONS: Final = {
    b'"c"': b"insert",
    b'"u"': b"update",
    b'"d"': b"delete",
    b'"r"': b"snapshot",
    b'"t"': b"truncate",
}


def summary(content: bytes | None) -> bytes | None:
    """Return a change event's operation and row, the payload of another record with a schema, or else the content."""
    if content is None or len(content) > _BYTES_MAX:
        return content
    fields = _fields(content)
    if fields.keys() == {"schema", "payload"} and "type" in _fields(fields["schema"]):
        content = fields["payload"]
        fields = _fields(content)
    operation = _OPERATIONS.get(fields.get("op", b""))
    if operation is None or "connector" not in _fields(fields.get("source", b"")):
        return content
    row = fields.get("before" if operation == b"delete" else "after", b"null")
    return operation if row == b"null" else operation + b" " + row


def _fields(content: bytes) -> dict[str, bytes]:
    """Return the fields of a JSON object as they are spelled, and none for any other content."""
    try:
        return {
            name: bytes(value) for name, value in msgspec.json.decode(content, type=prepared(dict[str, Raw])).items()
        }
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return {}
