"""Finds the batches that a lost task has added between the driver's check of a plain write and its commit.

The check and the commit are two requests, and a task that Spark has given up can still send between them. The check
cannot be repeated afterwards, because the commit's marker clears the sequences. So the driver notes the end of each
partition before the check, and reads from there after the commit.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from exactlog.client.ports import LATEST
from exactlog.client.transactions import PREPARE_COMMIT, SharedTransaction
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.control_record_format import decode_marker
from exactlog.pipeline.write.client_thread import ClientThread

_TIMEOUT_S: Final = 20
_POLL_S: Final = 0.01


class SurplusCommittedError(ExactlogError):
    """A write has committed all its rows, and also some rows of a lost task. Repeating it would not remove those."""

    code = "surplus-committed"


@contextmanager
def checking_late_batches(
    thread: ClientThread,
    shared: SharedTransaction,
    reported: Collection[tuple[TopicPartition, int]],
    warn: Callable[[str], None],
) -> Iterator[None]:
    """Surround the driver's check and its commit. Raises `SurplusCommittedError`.

    Args:
        reported: the partition and the offset of each batch of the tasks. A task that owns its partitions lists none,
            and needs no search, because it never continues another attempt's sequence.
    """
    if not reported:
        yield
        return
    search = _Search(thread, shared, reported)
    thread.run(lambda _: search.note_ends())
    yield
    thread.run(lambda _: search.check(warn))


class _Search:
    def __init__(
        self, thread: ClientThread, shared: SharedTransaction, reported: Collection[tuple[TopicPartition, int]]
    ) -> None:
        self._thread = thread
        self._shared = shared
        self._reported = reported
        self._starts: dict[TopicPartition, Offset] = {}
        self._failure: Exception | None = None

    async def note_ends(self) -> None:
        """Include the partitions without a report, because the lost task may have had other rows."""
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                for topic in {name.topic for name, _ in self._reported}:
                    count = await self._thread.client.partition_count(topic)
                    self._starts |= await self._ends([TopicPartition(topic, index) for index in range(count)])
        except (ExactlogError, TimeoutError) as error:
            self._failure = error

    async def check(self, warn: Callable[[str], None]) -> None:
        """Raise `SurplusCommittedError` if there are late batches. A failed search only warns."""
        found: dict[TopicPartition, list[str]] = {}
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                await self._wait_for_markers()
                await self._search(await self._ends(self._starts), found)
        except (ExactlogError, TimeoutError) as error:
            self._failure = error
        if self._failure is not None:
            reason = str(self._failure) or f"the search took over {_TIMEOUT_S} s"
            warn(f"the write has committed, but could not be checked for duplicate rows of a lost task: {reason}")
        if found:
            places = "; ".join(
                f"topic {topic}, partition {partition}, offsets {' and '.join(ranges)}"
                for (topic, partition), ranges in sorted(found.items())
            )
            raise SurplusCommittedError(
                f"the write has committed, but a lost task has added duplicate rows to it at {places}",
                hint="Do not repeat the write, because all its rows are committed. Have consumers skip these offsets. "
                "write_exactly_once and exactly_once_sink cannot add such rows.",
            )

    async def _ends(self, names: Collection[TopicPartition]) -> dict[TopicPartition, Offset]:
        listed = await self._thread.client.list_offsets(dict.fromkeys(names, LATEST))
        return {name: Offset(found.offset or 0) for name, found in listed.items()}

    async def _wait_for_markers(self) -> None:
        """Wait, because Apache Kafka acknowledges a commit before it writes the markers."""
        while True:
            described = await self._thread.client.describe_transaction(self._shared.transactional_id)
            if described.state != PREPARE_COMMIT:
                return
            await asyncio.sleep(_POLL_S)

    async def _search(self, ends: Mapping[TopicPartition, Offset], found: dict[TopicPartition, list[str]]) -> None:
        """Add the late batches that the producer's next marker commits. Later ones belong to other transactions."""
        undecided: dict[TopicPartition, list[str]] = {name: [] for name in ends}
        reading = self._thread.uncommitted_reader(self._starts, ends=ends, include_control=True)
        while reading.unfinished_partitions:
            for name, fetched in (await reading.fetch_round()).items():
                for batch in reading.batches(name, fetched):
                    header = batch.header
                    if header.producer_id != self._shared.producer_id:
                        continue
                    if header.is_control:
                        marker = next(map(decode_marker, batch.records()), None)
                        if undecided[name] and marker is not None and marker.is_commit:
                            found[name] = undecided[name]
                        reading.seek(name, ends[name])
                        break
                    is_ours = header.producer_epoch == self._shared.producer_epoch
                    if is_ours and (name, header.base_offset) not in self._reported:
                        undecided[name].append(f"{header.base_offset} to {header.last_offset}")
