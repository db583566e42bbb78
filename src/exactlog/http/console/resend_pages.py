"""The pages that resend an edited record, and that write a tombstone for its key.

A form cannot carry every byte, and a schema may have changed since the record was written. So each part that the user
has not changed is taken from the log.
"""

import re
from collections.abc import Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from starlette.responses import Response

from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.model.errors import EncodeError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record
from exactlog.core.schemas.framing import KEY_ID_HEADER
from exactlog.http.console import formats
from exactlog.http.console.key_partitions import PartitionNeededError, partition_for
from exactlog.http.console.produce_pages import headers_of, subjects_of, write_and_show
from exactlog.http.console.record_pages import RecordQuery, find_record
from exactlog.http.console.rendering import render, topic_name
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.limits import MIB
from exactlog.http.models import Input, PartitionIndex
from exactlog.http.operations.appends import writable_topic
from exactlog.http.operations.record_decoding import RecordDecoder
from exactlog.http.operations.record_encoding import TypedPart, encode_parts
from exactlog.http.problems import invalid

_EDITABLE_BYTES_MAX: Final = MIB
_NOT_TEXT: Final = re.compile(r"[\x00-\x08\x0b-\x1f\udc80-\udcff]")  # control characters, and invalid UTF-8


class _EditForm(Input, frozen=True):
    key: str = ""
    value: str = ""
    headers: str = ""
    partition: PartitionIndex | None = None


class _Original(Struct, frozen=True):
    """A stored record.

    Attributes:
        texts: the form's `key`, `value` and `headers`. A part that a form cannot hold is missing.
        subjects: the subjects of the parts that were decoded, and the topic's own for those that are null.
    """

    topic: Topic
    query: RecordQuery
    record: Record
    texts: dict[str, str]
    subjects: dict[str, str]


async def _load(exchange: Exchange) -> _Original:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(RecordQuery)
    topic = writable_topic(caller, name)
    found = await find_record(caller, name, query)
    if found.batch.is_control:
        raise invalid(f"offset {query.offset} holds a transaction marker, not a record")
    decoder = RecordDecoder(caller)
    (decoded,) = await decoder.decode_page([found])
    texts = {
        "key": _line(formats.readable(found.record.key, decoded.key)),
        "value": _text(formats.readable(found.record.value, decoded.value)),
        "headers": _header_lines(found.record),
    }
    own_subjects = await subjects_of(caller, name)
    subjects = {part: subject for part, subject in own_subjects.items() if getattr(found.record, part) is None}
    for part, each in decoded._asdict().items():
        if (version := decoder.version_of(each, f"{name}-{part}")) is not None:
            subjects[part] = version.subject
    editable = {part: text for part, text in texts.items() if text is not None}
    return _Original(topic, query, found.record, editable, subjects)


def _text(content: bytes | None) -> str | None:
    if content is not None and len(content) > _EDITABLE_BYTES_MAX:
        return None
    text = (content or b"").decode(errors="surrogateescape").replace("\r\n", "\n")
    return None if _NOT_TEXT.search(text) else text


def _line(content: bytes | None) -> str | None:
    return None if b"\n" in (content or b"") else _text(content)


def _header_lines(record: Record) -> str | None:
    lines = []
    for name, value in record.headers:
        line = None if value is None else _line(name.encode() + b"=" + value)
        if line is None or not name or "=" in name:
            return None
        lines.append(line)
    return "\n".join(lines)


async def _edit(exchange: Exchange) -> Response:
    original = await _load(exchange)
    return render(exchange, "record_edit", original=original, form=replace(_EditForm(), **original.texts), error=None)


async def _resend(exchange: Exchange) -> Response:
    original, form = await _load(exchange), await exchange.form(_EditForm)
    partition = form.partition
    try:
        record = await _edited(exchange, original, form)
        if partition is None and record.key == original.record.key:
            partition = original.query.partition
        elif partition is None:
            partition = await partition_for(exchange, original.topic, record)
    except (EncodeError, PartitionNeededError) as error:
        response = render(exchange, "record_edit", original=original, form=form, error=str(error))
        response.status_code = 400
        return response
    return await write_and_show(exchange, record, partition)


async def _edited(exchange: Exchange, original: _Original, form: _EditForm) -> NewRecord:
    typed_in = {part: getattr(form, part).replace("\r\n", "\n") for part in original.texts}
    changed = {part: text for part, text in typed_in.items() if text != original.texts[part]}
    stored = original.record
    record = NewRecord(
        changed["value"].encode() if "value" in changed else stored.value,
        (changed["key"].encode() or None) if "key" in changed else stored.key,
        headers_of(changed["headers"]) if "headers" in changed else stored.headers,
    )
    typed = [
        TypedPart(0, part, subject)
        for part, subject in original.subjects.items()
        if part in changed and getattr(record, part) is not None
    ]
    (record,) = await encode_parts(exchange.caller, [record], typed, is_json=False)
    return record


async def _load_keyed(exchange: Exchange) -> _Original:
    original = await _load(exchange)
    if original.record.key is None:
        raise invalid("the record has no key, so a tombstone cannot delete it")
    return original


async def _confirm_tombstone(exchange: Exchange) -> Response:
    return render(exchange, "record_tombstone", original=await _load_keyed(exchange))


async def _write_tombstone(exchange: Exchange) -> Response:
    original = await _load_keyed(exchange)
    headers = tuple(each for each in original.record.headers if each[0] == KEY_ID_HEADER)  # it names the key's schema
    return await write_and_show(exchange, NewRecord(None, original.record.key, headers), original.query.partition)


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/topics/{topic}/resend", _edit),
    ("POST", "/topics/{topic}/resend", _resend),
    ("GET", "/topics/{topic}/tombstone", _confirm_tombstone),
    ("POST", "/topics/{topic}/tombstone", _write_tombstone),
)
