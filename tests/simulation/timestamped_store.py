"""A store in memory that behaves as Cassandra does, under the real writer for Cassandra.

No two steps of a write are atomic, and neither are the segments of one step. A step whose connection is lost may still
arrive later. Of two writes to a row, the one with the higher timestamp wins, and a deletion wins a tie.
"""

import asyncio
from collections import defaultdict
from functools import partial
from itertools import groupby

from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.keys import SeqRange
from exactlog.core.journal.rows import DeleteRows, DropHead, PutHead, WriteRows
from exactlog.core.journal.segments import event_segment
from exactlog.core.journal.write_times_format import Run, WriteTimes
from exactlog.journal.stores.cassandra_writer import CassandraPartition
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.write_path import TopicTier


class TimestampedStore(MemoryJournalStore):
    server = None
    stored_pointer = MemoryJournalStore.pointer

    def __init__(self, world, *, segment_size):
        super().__init__(segment_size=segment_size)
        self._world = world
        self._head_versions = defaultdict(lambda: (0, False))  # the timestamp, and whether it is a deletion
        self._row_times = defaultdict(int)
        self._tombstones = defaultdict(int)

    def topic(self, topic):
        return TopicTier(topic, partial(CassandraPartition, self, segment_size=self._segment_size))

    async def raise_pointer(self, topic_partition, offset, *, now_ms, guard):
        guard.check(self.server, self._pointers.get(topic_partition))
        await super().raise_pointer(topic_partition, offset, now_ms=now_ms)

    async def write_times(self, topic_partition, *, last):
        return WriteTimes(end=last + 1, runs=(Run(0, 1),)), await self.pointer(topic_partition)

    async def head_with_write_time(self, key):
        await self._world.pause("before the writer's head")
        head = await self.head(key)
        return 0, head, 0 if head is None else self._head_versions[key][0]

    async def carry_out_step(self, key, _segment, at_us, step, _guard):
        world = self._world
        parts = _by_segment(step)
        world.random.shuffle(parts)
        for part in parts:
            point = f"before {type(part).__name__}"
            await world.pause(point)
            if world.is_lost(point):
                asyncio.get_running_loop().call_later(world.random.random(), self._write, key, at_us, part)
                raise Retriable("the write has timed out")
            self._write(key, at_us, part)

    def _write(self, key, at_us, step):
        self._world.step("the store receives", key, at_us, step)
        match step:
            case PutHead() | DropHead():
                version = (at_us, isinstance(step, DropHead))
                if version >= self._head_versions[key]:
                    self._head_versions[key] = version
                    self._execute(key, step)
            case WriteRows():
                for row in step.rows:
                    cell = _cell(key, row)
                    if at_us > self._tombstones[key, row.seq_nr] and at_us >= self._row_times[cell]:
                        self._row_times[cell] = at_us
                        self._execute(key, WriteRows((row,), step.segment_size))
            case DeleteRows():
                newer = [row for row in self._rows_in(key, step.range) if self._row_times[_cell(key, row)] > at_us]
                self._execute(key, step)
                self._execute(key, WriteRows(tuple(newer), step.segment_size))
                for seq_nr in range(step.range.first, step.range.last + 1):
                    self._tombstones[key, seq_nr] = max(at_us, self._tombstones[key, seq_nr])
            case _:
                self._execute(key, step)


def _cell(key, row):
    return key, row.seq_nr, row.timestamp_ms


def _by_segment(step):
    match step:
        case WriteRows(rows=rows, segment_size=size):
            groups = groupby(rows, lambda row: event_segment(row.seq_nr, size))
            return [WriteRows(tuple(group), size) for _, group in groups]
        case DeleteRows(range=numbers, segment_size=size):
            groups = groupby(range(numbers.first, numbers.last + 1), lambda seq_nr: event_segment(seq_nr, size))
            segments = [list(group) for _, group in groups]
            return [DeleteRows(SeqRange(segment[0], segment[-1]), size) for segment in segments]
    return [step]
