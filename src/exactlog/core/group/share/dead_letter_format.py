"""The records of a dead-letter topic (KIP-1191).

A dead letter ends with six headers that name a failed record. A copy also has that record's key and value, and its
headers in front of the six. A letter without a copy has a seventh header, with the id of the record's topic.

A processor's letter is always a copy, and has no delivery count. When a redrive sends it back, one header names the
group and the topic that it is for, so that the processors of other groups do not handle the record a second time.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.core.group.pass_format import FIRST_FORMAT_PASS, PASS_HEADER, Source, pass_header, sources_in
from exactlog.core.group.share.failures import FailureCause
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_encoding import Headers
from exactlog.core.record.record_format import Record

_PREFIX: Final = "__dlq.errors."
TOPIC_HEADER: Final = "__dlq.errors.topic"
_PARTITION: Final = "__dlq.errors.partition"
_OFFSET: Final = "__dlq.errors.offset"
GROUP_HEADER: Final = "__dlq.errors.group"
_DELIVERY_COUNT: Final = "__dlq.errors.delivery.count"
_MESSAGE: Final = "__dlq.errors.message"
_TOPIC_ID: Final = "exactlog.dlq.topic.id"
REDRIVE_HEADER: Final = "exactlog.redrive"
_NOT_FORWARDED: Final = (REDRIVE_HEADER, PASS_HEADER)

_PLAIN_GROUP_ID: Final = re.compile(r"[a-z0-9_-]{1,200}")

MESSAGES: Final = {
    FailureCause.REJECTED: "Offset rejected by client.",
    FailureCause.EXHAUSTED: "Offset delivery count exceeded the threshold.",
}
"""The values that Kafka writes. Readers have no other way to tell the causes apart."""


class DeadLetter(Struct, frozen=True, kw_only=True):
    """A failed record's origin, and its content if that was copied."""

    group_id: str
    source: TopicPartition
    offset: int
    delivery_count: int
    message: str
    copy: NewRecord | None
    topic_id: UUID | None = None

    @property
    def is_from_processor(self) -> bool:
        return self.delivery_count == 0

    @property
    def sources(self) -> list[Source]:
        """The records that have caused a processor's letter. Without the header of a pass, that is the failed one."""
        found = sources_in(self.copy.headers if self.copy else (), self.group_id)
        return [Source(FIRST_FORMAT_PASS.id, None, *self.source, self.offset)] if found is None else found

    def may_be_from(self, topic_id: UUID | None) -> bool:
        """Return False if the topic was recreated or moved, so that `offset` names another record there."""
        return self.topic_id is None or self.topic_id == topic_id  # Apache Kafka's letters have no id


@lru_cache(maxsize=1_000)  # every fetch and acknowledgement needs the result
def own_dead_letter_topic(group_id: str) -> str:
    """Return the name of a share group's default dead-letter topic. Stored letters depend on it, so it never changes.

    Two names must differ in more than `.` and `_`, which collide, and in more than case, which some file systems
    ignore. So an id with a dot, a capital or an invalid character gets a hash, after a prefix that no plain id gets.
    """
    if _PLAIN_GROUP_ID.fullmatch(group_id):
        return f"dlq.group.{group_id}"
    digest = sha256(group_id.encode()).hexdigest()[:20]
    return f"dlq.group-{re.sub(r'[^a-zA-Z0-9._-]', '-', group_id[:100])}-{digest}"


def copy_of(record: Record) -> NewRecord:
    """Return a record's content without its timestamp, so that retention starts again where it is written."""
    return NewRecord(record.value, record.key, record.headers)


def encode_dead_letter(letter: DeadLetter, *, now_ms: TimestampMs) -> NewRecord:
    fields = {
        TOPIC_HEADER: letter.source.topic,
        _PARTITION: letter.source.partition,
        _OFFSET: letter.offset,
        GROUP_HEADER: letter.group_id,
        _DELIVERY_COUNT: letter.delivery_count,
        _MESSAGE: letter.message,
    }
    origin = [(name, str(value).encode()) for name, value in fields.items()]
    if letter.copy is None and letter.topic_id is not None:
        origin.append((_TOPIC_ID, str(letter.topic_id).encode()))
    copy = letter.copy or NewRecord(None)
    return NewRecord(copy.value, copy.key, (*copy.headers, *origin), now_ms)


def processor_letter_headers(
    headers: Iterable[tuple[str, bytes | None]],
    *,
    group_id: str,
    topic: str,
    partition: int,
    offset: int,
    message: str,
    sources: Sequence[Source] = (),
) -> list[tuple[str, bytes | None]]:
    """Return the headers of a processor's letter, given those of the failed record. The key and value stay the same."""
    fields = {TOPIC_HEADER: topic, _PARTITION: partition, _OFFSET: offset, GROUP_HEADER: group_id, _MESSAGE: message}
    kept = [header for header in without_redrive_header(headers) if not header[0].startswith(_PREFIX)]
    kept += [pass_header(group_id, sources)] if sources else []
    return [*kept, *((name, str(value).encode(errors="replace")) for name, value in fields.items())]


def decode_dead_letter(record: Record | NewRecord) -> DeadLetter | None:
    """Return the dead letter in a record, or None if it is some other record."""
    # The failed record may itself be a dead letter, so only the last set of headers counts.
    start = max((index for index, (name, _) in enumerate(record.headers) if name == TOPIC_HEADER), default=None)
    if start is None:
        return None
    fields = {name: (value or b"").decode(errors="replace") for name, value in record.headers[start:]}
    copy = NewRecord(record.value, record.key, record.headers[:start])
    try:
        return DeadLetter(
            group_id=fields[GROUP_HEADER],
            source=TopicPartition(fields[TOPIC_HEADER], int(fields[_PARTITION])),
            offset=int(fields[_OFFSET]),
            delivery_count=int(fields.get(_DELIVERY_COUNT, 0)),
            message=fields.get(_MESSAGE, ""),
            copy=None if copy == NewRecord(None) else copy,
            topic_id=UUID(fields[_TOPIC_ID]) if _TOPIC_ID in fields else None,
        )
    except KeyError, ValueError:
        return None


def redrive_header(*, group_id: str, topic: str) -> tuple[str, bytes]:
    """Return the header of a record that is sent back to `topic` for one group."""
    return REDRIVE_HEADER, f"{topic}:{group_id}".encode()  # a topic's name has no colon


def redriven_record(record: NewRecord, letter: DeadLetter, *, is_corrected: bool = False) -> NewRecord:
    """Return the record to send back for a processor's letter. A corrected one is new input, which no pass replaces."""
    origin = pass_header(letter.group_id, [] if is_corrected else letter.sources)
    header = redrive_header(group_id=letter.group_id, topic=letter.source.topic)
    return NewRecord(record.value, record.key, (*without_redrive_header(record.headers), origin, header))


def moved_headers(headers: Headers, *, source: str, target: str) -> Headers:
    """Return the headers for a record's copy in another topic, so that the same groups skip it there.

    The copy of a topic holds both the failed record and the redriven one. With the old topic's name, the redriven one
    would count as forwarded, and every group would handle both.
    """
    if REDRIVE_HEADER not in dict(headers):
        return headers
    old = f"{source}:".encode()
    new = f"{target}:".encode()
    return tuple(
        (name, new + value.removeprefix(old) if name == REDRIVE_HEADER and value and value.startswith(old) else value)
        for name, value in headers
    )


def is_redriven_for_another_group(headers: Iterable[tuple[str, bytes | None]], *, group_id: str, topic: str) -> bool:
    """Return whether the group must skip a record that it read from `topic`."""
    named_group = redriven_for(headers, topic=topic)
    return named_group is not None and named_group != group_id


def redriven_for(headers: Iterable[tuple[str, bytes | None]], *, topic: str) -> str | None:
    """Return the only processor's group that handles a record of `topic`, or None if all of them do.

    A header that names another topic was forwarded by an application. Such a record is new to every group.
    """
    for name, value in headers:
        if name == REDRIVE_HEADER and value is not None:
            named_topic, _, named_group = value.decode(errors="replace").partition(":")
            if named_topic == topic and named_group:
                return named_group
    return None


def without_redrive_header[Value](headers: Iterable[tuple[str, Value]]) -> list[tuple[str, Value]]:
    """Return the headers that may be forwarded to a new record, which no group may skip."""
    return [header for header in headers if header[0] not in _NOT_FORWARDED]
