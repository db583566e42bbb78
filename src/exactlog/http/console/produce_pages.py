"""The form that writes a new record."""

import re
from collections.abc import Sequence
from typing import Final

from starlette.responses import Response

from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record
from exactlog.core.topic_kinds import kind_of, rejection_hint
from exactlog.http.caller import Caller
from exactlog.http.console.key_partitions import partition_for
from exactlog.http.console.rendering import redirect, render, topic_name
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import Input, PartitionIndex, ShortText
from exactlog.http.operations import appends, topics
from exactlog.http.operations.record_encoding import TypedPart, encode_parts
from exactlog.http.problems import invalid


class _ProduceForm(Input, frozen=True):
    partition: PartitionIndex | None = None
    key: str = ""
    value: str = ""
    headers: str = ""
    tombstone: bool = False
    subject: ShortText = ""
    raw: bool = False


def may_write(caller: Caller, topic: Topic) -> bool:
    return not topics.is_internal(caller, topic) and caller.allows(Operation.WRITE, ResourceType.TOPIC, topic.name)


async def returned_form(exchange: Exchange) -> Response:
    """Show a rejected form by itself, because its user need not be allowed to read the topic."""
    caller, name = exchange.caller, topic_name(exchange)
    topic = appends.writable_topic(caller, name)
    return render(exchange, "produce", topic=topic, subjects=await subjects_of(caller, name))


async def _produce(exchange: Exchange) -> Response:
    name, form = topic_name(exchange), exchange.form(_ProduceForm)
    if form.tombstone and form.value:
        raise invalid("a tombstone cannot have a value, so nothing was written", "Clear the value or the check box.")
    value = form.value.replace("\r\n", "\n")  # browsers send every line break as CRLF
    record = NewRecord(None if form.tombstone else value.encode(), form.key.encode() or None, headers_of(form.headers))
    topic = appends.writable_topic(exchange.caller, name, form.partition)
    subjects = {} if form.raw else await subjects_of(exchange.caller, name)
    if form.subject and not form.raw:
        subjects["value"] = form.subject
    typed = [TypedPart(0, part, subject) for part, subject in subjects.items() if getattr(record, part) is not None]
    (record,) = await encode_parts(exchange.caller, [record], typed, is_json=False)
    partition = await partition_for(exchange, topic, record) if form.partition is None else form.partition
    return await write_and_show(exchange, name, record, partition, shown_partition=form.partition)


async def write_and_show(
    exchange: Exchange, name: str, record: NewRecord, partition: int | None, *, shown_partition: int | None = None
) -> Response:
    """Append a record to a topic, and send the browser to its records."""
    require_plain(name, record)
    (written,) = (await appends.append_records(exchange.caller, name, [record], partition=partition)).records
    return redirect(
        exchange, f"/topics/{name}", partition=shown_partition, written=written.offset, written_to=written.partition
    )


def require_plain(topic: str, record: Record | NewRecord) -> None:
    """Raise a 400 problem for a record that the event journal or the WAL would interpret in this topic."""
    if (kind := kind_of(topic, record)) is not None:
        hint = "Make the change with exactlog.journal or exactlog.wal, which check it against the current state."
        raise invalid(
            f"the record belongs to {kind.value}, so the console cannot write, resend or delete it",
            rejection_hint(hint, kind),
        )


async def subjects_of(caller: Caller, topic: str) -> dict[str, str]:
    """Return the subjects that exist for a topic's `key` and `value`."""
    if caller.services.schemas is None:
        return {}
    state = await caller.services.schemas.current()
    return {part: f"{topic}-{part}" for part in ("key", "value") if state.latest(f"{topic}-{part}")}


def headers_of(text: str) -> tuple[tuple[str, bytes], ...]:
    """Parse the form's headers, or raise a 400 problem."""
    headers = []
    for number, line in enumerate(re.split(r"\r?\n", text), 1):
        name, equals, value = line.partition("=")
        if name and equals:
            headers.append((name, value.encode()))
        elif line.strip():
            raise invalid(f"line {number} of the headers is not NAME=VALUE, so nothing was written")
    return tuple(headers)


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (("POST", "/topics/{topic}", _produce),)
