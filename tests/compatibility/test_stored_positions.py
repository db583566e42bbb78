"""Positions as this release stores them. Later releases must read the same texts."""

from exactlog.core.log.positions import ReadPosition
from exactlog.core.model.ids import TopicPartition
from exactlog.http.event_ids import parse_event_id
from exactlog.journal.log.store_positions import StorePositions
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.pipeline.export.delta.progress import progress_transactions
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.read.stream_offsets import parse_offset

TOPIC_ID = "86bb4d19-a0bd-4f81-8927-246f0bab526a"


def test_stream_offset_of_format_2_is_read():
    entry = {"offset": 345, "epoch": 3, "compacted": 400, "stable": 900}

    offset = parse_offset({"v": 2, "topics": {"orders": TOPIC_ID}, "partitions": {"orders": {"0": entry}}})

    assert offset.positions[TopicPartition("orders", 0)].in_topic(TOPIC_ID) == ReadPosition(345, TOPIC_ID, 3, 400, 900)


def test_event_id_is_read():
    assert parse_event_id("344@86bb4d19a0bd4f818927246f0bab526a.3.400") == ReadPosition(345, TOPIC_ID, 3, 400)
    assert parse_event_id("344@86bb4d19a0bd4f818927246f0bab526a.3..900") == ReadPosition(345, TOPIC_ID, 3, 0, 900)


def test_delta_export_keeps_its_identifiers():
    assert progress_transactions({("id", 0): ExportedUpTo(345, None, 3, 400, 900)}, base=7) == {
        "exactlog-export-offset/id/0": 345,
        "exactlog-export-base/id/0": 7,
        "exactlog-export-epoch/id/0": 17_179_869_875,
        "exactlog-export-compacted/id/0": 400,
        "exactlog-export-stable/id/0": 900,
    }


async def test_applied_end_of_a_journal_store_is_read():
    store = MemoryJournalStore()
    await store.put_setting("exactlog-applied-end:orders:1", "345")

    assert (await StorePositions.read(store, "orders", partition_count=2)).applied_ends == {0: 0, 1: 345}
