"""Reads a topic for `Journals.copy`: from the log, and from the store where the log was trimmed."""

import heapq
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack

from msgspec.structs import replace

from exactlog.core.journal.actions import ActionRecord, Mark
from exactlog.core.journal.copying import JournalCopy, stored_actions
from exactlog.core.journal.errors import Repartitioned, Retriable, StoreMismatch
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.read_plan import OffsetRange, head_lost
from exactlog.core.journal.rows import HeadRow
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.log.store_binding import TopicInfo
from exactlog.journal.maintenance.log_acceptance import stored_heads
from exactlog.journal.parts import Parts


class CopySource:
    """The journals of a topic up to the ends in its histories. It does not rely on the topic's partition count.

    Attributes:
        journals: each journal that has been read so far.
        has_other_records: whether a record that is not an action has been left out.
    """

    def __init__(self, parts: Parts, topic: TopicInfo) -> None:
        self.journals: defaultdict[JournalKey, JournalCopy] = defaultdict(JournalCopy)
        self.has_other_records = False
        self._parts = parts
        self._topic = topic.name
        self._histories = {TopicPartition(topic.name, number): each for number, each in topic.histories.items()}
        self._heads: dict[JournalKey, HeadRow] = {}
        self._replicated_ends: dict[TopicPartition, int] = {}
        self._partitions: dict[JournalKey, int] = {}

    async def prepare(self) -> None:
        """Read the store's progress. Raises `HeadLost`, and the error of `check_unchanged`."""
        # A purge after a pointer can remove a head row. The writers are stopped, so the pointers come to rest.
        while (ends := await self._read_replicated_ends()) != self._replicated_ends:
            self._replicated_ends = ends
            self._heads = await stored_heads(self._parts.store, self._topic)
            await self.check_unchanged()

    async def _read_replicated_ends(self) -> dict[TopicPartition, int]:
        ends = {}
        for topic_partition, history in self._histories.items():
            pointer = await self._parts.store.pointer(topic_partition)
            end = 0 if pointer is None else pointer.offset + 1
            if end < history.intact_from:
                raise head_lost(topic_partition, end, history.intact_start)
            ends[topic_partition] = min(end, history.end_offset)  # readers may still write marks
        return ends

    async def check_unchanged(self) -> None:
        """Raise `Retriable` if the topic has an open transaction, or actions that the copy lacks."""
        log = self._parts.log
        for topic_partition, history in self._histories.items():
            end = await log.end(topic_partition)
            async with closing(self._logged(topic_partition, OffsetRange(history.end_offset, end))) as newer:
                if await log.stable_end(topic_partition) < end or await anext(newer, None) is not None:
                    raise Retriable(
                        f"cannot copy topic {self._topic}: {topic_partition} is still being written to",
                        hint="stop the writers, wait until their transactions have ended, and copy again",
                    )

    def actions(self) -> AsyncIterator[ActionRecord]:
        """Yield the rewritten actions. Each partition keeps its order, and partitions are interleaved by timestamp."""
        return _by_timestamp([self._copied(topic_partition) for topic_partition in self._histories])

    async def _copied(self, topic_partition: TopicPartition) -> AsyncIterator[ActionRecord]:
        history = self._histories[topic_partition]
        is_trimmed = history.intact_from > 0
        start = history.start_offset
        if is_trimmed:
            start = max(start, self._replicated_ends[topic_partition])
            for record in await self._copied_from_store(topic_partition):
                yield record
        async with closing(self._logged(topic_partition, OffsetRange(start, history.end_offset))) as records:
            async for record in records:
                self._check_one_partition(record)
                head = self._heads.get(record.key)
                if is_trimmed and head is not None and record.offset <= head.offset:
                    continue
                if (action := self.journals[record.key].copy(record)) is not None:
                    yield replace(record, action=action)
                if head is not None and head.place == record.place:
                    self._continue_from(record.key, head)

    async def _copied_from_store(self, topic_partition: TopicPartition) -> list[ActionRecord]:
        copied = []
        for key, head in self._heads.items():
            if head.place.partition != topic_partition.partition:
                continue
            undeleted = SeqRange(SeqNr(min(head.state.delete_to + 1, SEQ_NR_MAX)), SEQ_NR_MAX)
            rows = [row async for row in self._parts.store.rows(key, head, undeleted) if row.seq_nr <= head.seq_nr]
            for record in stored_actions(key, head, rows):
                self._check_one_partition(record)
                copied.append(replace(record, action=self.journals[key].copy(record)))
            self._continue_from(key, head)
        return sorted(copied, key=lambda record: record.offset)

    async def _logged(self, topic_partition: TopicPartition, offsets: OffsetRange) -> AsyncIterator[ActionRecord]:
        if offsets.start >= offsets.end:
            return
        async with closing(self._parts.log.records(topic_partition, offsets)) as records:
            async for record in records:
                try:
                    found = decode_action(topic_partition, record)
                except DecodeError:
                    if record.offset < self._replicated_ends[topic_partition]:  # the replicator has skipped it
                        continue
                    raise
                if found is None:
                    self.has_other_records = True
                elif not isinstance(found.action, Mark):
                    yield found

    def _continue_from(self, key: JournalKey, head: HeadRow) -> None:
        """Check a journal against its head row. Adopt the row's id, which later actions and snapshots name."""
        journal = self.journals[key]
        if journal.state is None or journal.state.seq_nr != head.seq_nr:
            raise StoreMismatch(
                f"cannot copy journal {key}: its actions do not lead to event {head.seq_nr}, which the store has",
                hint="let the replicator catch up, and copy again; if the error recurs, copy with a new store",
            )
        journal.state = head.state

    def _check_one_partition(self, record: ActionRecord) -> None:
        partition = self._partitions.setdefault(record.key, record.place.partition)
        if partition != record.place.partition:
            raise Repartitioned(
                f"cannot copy journal {record.key}: it has actions in partitions {partition} and "
                f"{record.place.partition}, because it was written to after partitions were added",
                hint="its two histories cannot be joined; copy a restored backup from before the partitions were added",
            )


async def _by_timestamp(streams: Sequence[AsyncIterator[ActionRecord]]) -> AsyncIterator[ActionRecord]:
    heap: list[tuple[int, int, ActionRecord]] = []

    async def refill(index: int) -> None:
        if (record := await anext(streams[index], None)) is not None:
            heapq.heappush(heap, (record.timestamp_ms, index, record))

    async with AsyncExitStack() as stack:
        for index, stream in enumerate(streams):
            await stack.enter_async_context(closing(stream))
            await refill(index)
        while heap:
            _, index, record = heapq.heappop(heap)
            yield record
            await refill(index)
