"""The SQL statements that the SQLite and PostgreSQL stores share, and the conversions between columns and rows."""
# ruff: noqa: S608  the statements are built from constants

from collections.abc import Sequence
from datetime import date
from itertools import batched
from typing import Final
from uuid import UUID

from exactlog.core.journal.event_journal_format import decode_row_metadata, encode_row_metadata
from exactlog.core.journal.events import Event, EventRow, RecordMetadata
from exactlog.core.journal.expiry import ExpireAfter, Expiry
from exactlog.core.journal.keys import JournalKey, LogPosition, SeqNr, SeqRange
from exactlog.core.journal.rows import (
    DeleteRows,
    DropHead,
    DropSnapshots,
    DueJournal,
    HeadRow,
    PointerRow,
    PutHead,
    SnapshotRow,
    Step,
    WriteRows,
)
from exactlog.core.journal.segments import event_segment
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.stores.event_journal_store_format import (
    PayloadColumns,
    headers_of,
    headers_text,
    incarnation_key,
    incarnation_of_key,
    is_setting_of,
    payload_columns,
    payload_of,
    tags_of,
    tags_text,
    uuid_of,
    uuid_text,
)
from exactlog.journal.stores.sql_connection import PAGE_ROWS_MAX, Columns, SqlConnection, Table

HEADS: Final = Table(
    "metajournal",
    (
        *("topic", "id", "partition", "offset", "segment_size", "seq_nr", "delete_to", "created", "updated"),
        *("expire_after", "expire_on", "record_id", "origin", "is_reset"),
    ),
    key_length=2,
)
EVENTS: Final = Table(
    "journal",
    (
        *("topic", "id", "seq_nr", "timestamp", "segment", "partition", "offset", "origin", "version"),
        *("meta_record_id", "event_id", "tags", "metadata", "payload_type", "payload_txt", "payload_bin", "headers"),
    ),
    key_length=4,
)
SNAPSHOTS: Final = Table(
    "snapshot",
    (
        *("topic", "id", "record_id", "seq_nr", "partition", "offset", "timestamp"),
        *("payload_type", "payload_txt", "payload_bin", "metadata"),
    ),
    key_length=4,
)

_HEAD: Final = HEADS.names(2)
_EVENT: Final = EVENTS.names(2)
_SNAPSHOT: Final = SNAPSHOTS.names(2)
_NO_METADATA: Final = RecordMetadata()
_NO_METADATA_TEXT: Final = encode_row_metadata(_NO_METADATA)
_IDS_PER_QUERY: Final = 500
"""Older versions of SQLite allow 999 parameters."""
DROPPED_ROWS_MAX: Final = 10_000
"""A topic is deleted in transactions of about this size, so that none times out or blocks other writers for long."""


# --- reading ----------------------------------------------------------------------------------------------------------


def select_setting(connection: SqlConnection, key: str) -> str | None:
    """Return the value of a setting, or None if it is not set."""
    found = _one(connection, "SELECT value FROM setting WHERE key = ?", (key,))
    return None if found is None else str(found[0])


def select_pointers(connection: SqlConnection, topic: str) -> dict[int, PointerRow]:
    """Return a topic's pointers by partition number."""
    found = connection.execute('SELECT partition, "offset", created, updated FROM pointer2 WHERE topic = ?', (topic,))
    return {
        partition: PointerRow(offset=offset, created_ms=created, updated_ms=updated)
        for partition, offset, created, updated in found
    }


def select_pointer(connection: SqlConnection, topic_partition: TopicPartition) -> PointerRow | None:
    """Return a partition's pointer, or None."""
    found = _one(
        connection, 'SELECT "offset", created, updated FROM pointer2 WHERE topic = ? AND partition = ?', topic_partition
    )
    return None if found is None else PointerRow(offset=found[0], created_ms=found[1], updated_ms=found[2])


def select_topics(connection: SqlConnection) -> frozenset[str]:
    """Return the topics that have a pointer."""
    return frozenset(topic for (topic,) in connection.execute("SELECT DISTINCT topic FROM pointer2"))


def select_head(connection: SqlConnection, key: JournalKey) -> HeadRow | None:
    """Return a journal's head row, or None."""
    found = _one(connection, f"SELECT {_HEAD} FROM metajournal WHERE topic = ? AND id = ?", _stored(connection, key))
    return None if found is None else _head_of(found)


def select_heads(connection: SqlConnection, topic: str, key_ids: Sequence[str]) -> dict[str, HeadRow]:
    """Return the head rows that exist for these ids."""
    heads: dict[str, HeadRow] = {}
    for some in batched(key_ids, _IDS_PER_QUERY, strict=False):
        found = connection.execute(
            f"SELECT {connection.full_id}, {_HEAD} FROM metajournal WHERE topic = ? "
            f"AND id IN ({', '.join('?' * len(some))})",
            (topic, *map(connection.stored_id, some)),
        )
        heads |= {row[0]: _head_of(row[1:]) for row in found}
    return heads


def select_rows(
    connection: SqlConnection, key: JournalKey, within: SeqRange, *, after: tuple[int, int]
) -> tuple[Sequence[EventRow], bool]:
    """Return a page of rows of any incarnation after a (seq_nr, timestamp) key, and whether more may follow."""
    page, has_more = connection.page(
        f"SELECT {_EVENT} FROM journal WHERE topic = ? AND id = ? AND (seq_nr, timestamp) > (?, ?) AND seq_nr <= ? "
        "ORDER BY seq_nr, timestamp",
        (*_stored(connection, key), *after, within.last),
    )
    return [_event_of(row) for row in page], has_more


def select_tagged(
    connection: SqlConnection, topic: str, tag: str, *, after: tuple[str, int, int]
) -> tuple[Sequence[tuple[str, EventRow]], bool]:
    """Return a page of ids and rows after an (id, seq_nr, timestamp) key, and whether more may follow.

    The tag is searched in the text of the JSON array, so a few of the rows may not have it.
    """
    quoted = (tags_text(frozenset({tag})) or "")[1:-1]
    page, has_more = connection.page(
        f"SELECT (SELECT {connection.full_id} FROM metajournal m WHERE m.topic = j.topic AND m.id = j.id), {_EVENT} "
        "FROM journal j WHERE topic = ? AND (id, seq_nr, timestamp) > (?, ?, ?) AND tags IS NOT NULL "
        "AND replace(tags, ?, '') <> tags AND EXISTS (SELECT 1 FROM metajournal m WHERE m.topic = j.topic "
        "AND m.id = j.id) ORDER BY id, seq_nr, timestamp",
        (topic, connection.stored_id(after[0]), *after[1:], quoted),
    )
    return [(row[0], _event_of(row[1:])) for row in page], has_more


def select_ids(connection: SqlConnection, topic: str, *, after: str | None) -> Sequence[str]:
    """Return a page of a topic's journal ids after a given id."""
    found = connection.execute(
        f"SELECT {connection.full_id} FROM metajournal WHERE topic = ? AND id {'>=' if after is None else '>'} ? "
        "ORDER BY id LIMIT ?",
        (topic, connection.stored_id(after or ""), PAGE_ROWS_MAX),
    )
    return [key_id for (key_id,) in found]


def select_due(connection: SqlConnection, topic: str, *, through: date, after: tuple[str, str]) -> Sequence[DueJournal]:
    """Return a page of expired journals after an (expiry date, id) key."""
    found = connection.execute(
        f"SELECT {connection.full_id}, expire_on, seq_nr, record_id FROM metajournal WHERE topic = ? "
        "AND expire_on IS NOT NULL AND expire_on <= ? AND (expire_on, id) > (?, ?) ORDER BY expire_on, id LIMIT ?",
        (topic, through.isoformat(), after[0], connection.stored_id(after[1]), PAGE_ROWS_MAX),
    )
    return [
        DueJournal(
            key=JournalKey(topic, key_id),
            expire_on=date.fromisoformat(expire_on),
            seq_nr=seq_nr,
            record_id=uuid_of(record_id),
        )
        for key_id, expire_on, seq_nr, record_id in found
    ]


def select_snapshot(
    connection: SqlConnection, key: JournalKey, *, record_id: UUID | None, to_seq_nr: int, to_timestamp_ms: int
) -> SnapshotRow | None:
    """Return an incarnation's newest snapshot up to a sequence number and a time, or None."""
    found = _one(
        connection,
        f"SELECT {_SNAPSHOT} FROM snapshot WHERE topic = ? AND id = ? AND record_id = ? AND seq_nr <= ? "
        "AND timestamp <= ? ORDER BY seq_nr DESC LIMIT 1",
        (*_stored(connection, key), str(incarnation_key(record_id)), to_seq_nr, to_timestamp_ms),
    )
    return None if found is None else _snapshot_of(found)


# --- writing ----------------------------------------------------------------------------------------------------------


def put_setting(connection: SqlConnection, key: str, value: str, *, replace: bool) -> str:
    """Insert a setting and return the value that it then has."""
    action = "UPDATE SET value = excluded.value" if replace else "NOTHING"
    connection.execute(f"INSERT INTO setting (key, value) VALUES (?, ?) ON CONFLICT (key) DO {action}", (key, value))
    return select_setting(connection, key) or value


def swap_setting(connection: SqlConnection, key: str, *, old: str, new: str) -> None:
    """Replace a setting if it still has the old value."""
    connection.execute("UPDATE setting SET value = ? WHERE key = ? AND value = ?", (new, key, old))


def raise_setting(connection: SqlConnection, key: str, value: int) -> None:
    """Set a setting to a number, unless it has a higher one."""
    connection.execute(
        "INSERT INTO setting (key, value) VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value "
        "WHERE CAST(excluded.value AS BIGINT) > CAST(setting.value AS BIGINT)",
        (key, str(value)),
    )


def raise_pointer(connection: SqlConnection, topic_partition: TopicPartition, offset: int, *, now_ms: int) -> None:
    """Create the pointer, or move it forward."""
    connection.execute(
        'INSERT INTO pointer2 (topic, partition, "offset", created, updated) VALUES (?, ?, ?, ?, ?) '
        'ON CONFLICT (topic, partition) DO UPDATE SET "offset" = excluded."offset", updated = excluded.updated '
        'WHERE excluded."offset" > pointer2."offset"',
        (*topic_partition, offset, now_ms, now_ms),
    )


def carry_out_step(connection: SqlConnection, key: JournalKey, step: Step) -> None:
    """Execute one step of a plan."""
    match step:
        case WriteRows(rows=rows, segment_size=segment_size):
            connection.put(EVENTS, (_event_columns(key, row, segment_size) for row in rows))
        case DeleteRows(range=deleted):
            connection.delete(
                "journal",
                "topic = ? AND id = ? AND seq_nr BETWEEN ? AND ?",
                (*_stored(connection, key), deleted.first, deleted.last),
            )
        case PutHead(head=head):
            connection.put(HEADS, [(*key, *_head_columns(head))])
        case DropHead():
            connection.delete("metajournal", "topic = ? AND id = ?", _stored(connection, key))
        case DropSnapshots(place=position):
            connection.delete(
                "snapshot",
                'topic = ? AND id = ? AND partition = ? AND "offset" <= ?',
                (*_stored(connection, key), *position),
            )


def put_snapshot(connection: SqlConnection, key: JournalKey, snapshot: SnapshotRow) -> None:
    """Insert a snapshot, replacing one with the same incarnation and number."""
    payload = payload_columns(snapshot.payload)
    incarnation = str(incarnation_key(snapshot.record_id))
    columns = (incarnation, snapshot.seq_nr, *snapshot.place, snapshot.timestamp_ms, *payload, snapshot.metadata)
    connection.put(SNAPSHOTS, [(*key, *columns)])


def drop_snapshots(
    connection: SqlConnection, key: JournalKey, *, from_seq_nr: int, to_seq_nr: int, to_timestamp_ms: int
) -> None:
    """Delete the snapshots in a range of numbers that were taken up to a time."""
    connection.delete(
        "snapshot",
        "topic = ? AND id = ? AND seq_nr BETWEEN ? AND ? AND timestamp <= ?",
        (*_stored(connection, key), from_seq_nr, to_seq_nr, to_timestamp_ms),
    )


def drop_some_rows(connection: SqlConnection, table: Table, topic: str) -> bool:
    """Delete the rows of a topic's first journals, and return whether more may remain."""
    last = _one(
        connection,
        f"SELECT id FROM {table.name} WHERE topic = ? ORDER BY id LIMIT 1 OFFSET ?",
        (topic, DROPPED_ROWS_MAX),
    )
    if last is None:
        connection.delete(table.name, "topic = ?", (topic,))
    else:
        connection.delete(table.name, "topic = ? AND id <= ?", (topic, last[0]))
    return last is not None


def select_setting_keys(connection: SqlConnection, topic: str) -> list[str]:
    """Return the keys of a topic's settings."""
    return [key for (key,) in connection.execute("SELECT key FROM setting") if is_setting_of(key, topic)]


def drop_positions(connection: SqlConnection, topic: str) -> None:
    """Delete a topic's settings and pointers."""
    for key in select_setting_keys(connection, topic):
        connection.delete("setting", "key = ?", (key,))
    connection.delete("pointer2", "topic = ?", (topic,))


# --- columns ----------------------------------------------------------------------------------------------------------


def _one(connection: SqlConnection, statement: str, parameters: Columns) -> Columns | None:
    found = list(connection.execute(statement, parameters))
    return found[0] if found else None


def _stored(connection: SqlConnection, key: JournalKey) -> tuple[str, str]:
    return key.topic, connection.stored_id(key.id)


def _head_columns(head: HeadRow) -> tuple[object, ...]:
    expiry = head.expiry
    return (
        *head.place,
        head.segment_size,
        head.seq_nr,
        head.delete_to,
        head.created_ms,
        head.updated_ms,
        None if expiry is None else expiry.after.ns,
        None if expiry is None else expiry.on.isoformat(),
        uuid_text(head.record_id),
        head.origin,
        int(head.is_reset),
    )


def _head_of(columns: Columns) -> HeadRow:
    partition, offset, segment_size, seq_nr, delete_to, created, updated, after, on, record_id, origin, reset = columns
    return HeadRow(
        place=LogPosition(partition, Offset(offset)),
        segment_size=segment_size,
        seq_nr=seq_nr,
        delete_to=delete_to,
        created_ms=created,
        updated_ms=updated,
        expiry=None if on is None else Expiry(ExpireAfter(after), date.fromisoformat(on)),
        record_id=uuid_of(record_id),
        origin=origin,
        is_reset=bool(reset),
    )


def _event_columns(key: JournalKey, row: EventRow, segment_size: int) -> tuple[object, ...]:
    return (
        *key,
        row.seq_nr,
        row.timestamp_ms,
        event_segment(row.seq_nr, segment_size),
        *row.place,
        row.origin,
        row.version,
        uuid_text(row.record_id),
        row.event_id,
        tags_text(row.event.tags),
        _NO_METADATA_TEXT if row.metadata == _NO_METADATA else encode_row_metadata(row.metadata),
        *payload_columns(row.event.payload),
        headers_text(row.headers),
    )


def _event_of(columns: Columns) -> EventRow:
    seq_nr, timestamp, _, partition, offset, origin, version, record_id, event_id, tags, metadata = columns[:11]
    *payload, headers = columns[11:]
    return EventRow(
        event=Event(SeqNr(seq_nr), payload_of(PayloadColumns(*payload)), tags_of(tags)),
        timestamp_ms=timestamp,
        place=LogPosition(partition, Offset(offset)),
        origin=origin,
        version=version,
        metadata=decode_row_metadata(metadata),
        headers=headers_of(headers),
        event_id=event_id,
        record_id=uuid_of(record_id),
    )


def _snapshot_of(columns: Columns) -> SnapshotRow:
    record_id, seq_nr, partition, offset, timestamp, *payload, metadata = columns
    return SnapshotRow(
        seq_nr=seq_nr,
        record_id=incarnation_of_key(UUID(record_id)),
        place=LogPosition(partition, Offset(offset)),
        timestamp_ms=timestamp,
        payload=payload_of(PayloadColumns(*payload)),
        metadata=metadata,
    )
