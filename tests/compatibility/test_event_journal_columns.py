"""Snapshot metadata and write times of format 1, as a store holds them, keep their meaning."""

import json
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path

from exactlog.core.journal.keys import LogPosition, record_id_of
from exactlog.core.journal.payload import JsonPayload
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.write_times_format import decode_write_times
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals

COLUMNS = json.loads(Path(__file__).with_name("event_journal_columns_1.json").read_text())


@dataclass
class Line:
    price: Decimal


@dataclass
class Cart:
    lines: dict[int, Line] = field(default_factory=dict)
    note: str | None = None


async def test_snapshot_of_an_unchanged_class_is_still_loaded():
    async with Journals.open("memory:", events=[Cart]) as journals:
        journal = journals["carts", "a"]
        appended = await journal.append(["covered by the snapshot"])
        row = SnapshotRow(
            seq_nr=1,
            record_id=record_id_of(TopicPartition("carts", appended.partition), appended.offset),
            place=LogPosition(appended.partition, appended.offset),
            timestamp_ms=0,
            payload=JsonPayload(COLUMNS["snapshot_payload"]),
            metadata=COLUMNS["snapshot_metadata"],
        )
        await journals.parts.store.save_snapshot(journal.key, row)

        async with journal.for_writing(Cart, lambda cart, _: cart, revision=2) as entity:
            assert entity.state == Cart({17: Line(Decimal("9.90"))})
        assert (await journal.latest_snapshot(revision=2)).metadata == {"by": "nightly"}


def test_write_times_give_each_offset_the_same_timestamp():
    times = decode_write_times(COLUMNS["write_times"])

    assert (times.end, times.at_us(101), times.at_us(129)) == (130, 1798317600000001, 1798317600052009)
