"""A store matches the log however the writes of stalled replicators interleave with their successors'.

`tests/peers/test_apache_cassandra.py` runs the same schedules on a real Cassandra.
"""

import random
from collections import defaultdict
from functools import partial

import pytest

from exactlog.core.journal.rows import DeleteRows, DropHead, PointerRow, PutHead, WriteRows
from exactlog.core.journal.write_times_format import WriteTimes
from exactlog.journal.stores.cassandra_writer import CassandraPartition
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.journal.stores.write_path import TopicTier
from tests.support.overlapping_replicators import CASSANDRA_CALLS, Stalls, replicate_with_overlap


class LastWriteWins:
    """One partition of a store with Cassandra's rule: the highest timestamp wins, and a tombstone wins a tie."""

    server = None

    def __init__(self, seed):
        self._chance = random.Random(seed)
        self._pointer, self._times = None, WriteTimes()
        self._heads = defaultdict(lambda: [(0, None)])
        self._rows = defaultdict(list)  # by key and sequence number

    def topic(self, topic):
        return TopicTier(topic, partial(CassandraPartition, self, segment_size=3))

    async def pointer(self, _):
        return None if self._pointer is None else PointerRow(offset=self._pointer, created_ms=0, updated_ms=0)

    stored_pointer = pointer

    async def raise_pointer(self, _, offset, *, now_ms, guard):
        self._pointer = max(offset, self._pointer or 0)

    async def write_times(self, topic_partition, *, last):
        pointer = -1 if self._pointer is None else self._pointer
        if last > pointer:
            self._times = self._times.extended(last + 1, pointer=pointer, now_us=self._chance.randint(1, 1000))
        return self._times, await self.stored_pointer(topic_partition)

    async def head_with_write_time(self, key):
        written_us, head = _winner(self._heads[key])
        return 0, head, written_us if head else 0

    async def head(self, key):
        return _winner(self._heads[key])[1]

    async def rows(self, key, head, _):
        for seq_nr in range((head.delete_to or 0) + 1, head.seq_nr + 1):
            _, row = _winner(self._rows[key, seq_nr] or [(0, None)])
            if row is not None and row.record_id == head.record_id:
                yield row

    async def carry_out_step(self, key, _, at_us, step, _guard):
        match step:
            case WriteRows(rows=rows):
                for row in rows:
                    self._rows[key, row.seq_nr].append((at_us, row))
            case DeleteRows(range=deleted):
                for seq_nr in range(deleted.first, deleted.last + 1):
                    self._rows[key, seq_nr].append((at_us, None))
            case PutHead() | DropHead():
                self._heads[key].append((at_us, getattr(step, "head", None)))


def _winner(writes):
    """Of two values with one timestamp Cassandra may keep either, so take the later one, which is the stalled write."""
    return max(reversed(writes), key=lambda write: (write[0], write[1] is None))


@pytest.mark.slow
async def test_cassandra_writer_is_safe_under_any_overlap():
    for seed in range(200):
        store = LastWriteWins(seed)
        await replicate_with_overlap(store, Stalls(store, CASSANDRA_CALLS), seed=seed, topic="overlap")


async def test_sqlite_store_is_safe_under_any_overlap(tmp_path):
    async with SqliteJournalStore(tmp_path / "journals.db") as store:
        stalls = Stalls(store, ["stored_pointer", "raise_pointer", "apply_batches"])
        for seed in range(60):
            await replicate_with_overlap(store, stalls, seed=seed, topic=f"overlap-{seed}")
