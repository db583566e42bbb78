"""Executes erasures, until no file of the data directory has the erased content.

1. Rewrite the segments that hold it, and publish the version that swaps them in.
2. Delete the commit journal's files, which have a copy of recent writes.
3. Delete the replaced segments, without waiting for `file.delete.delay.ms`.

Each step may be repeated, and the broker stores no progress. After a crash, the client's next request does the rest.
"""

import asyncio
import logging
import weakref
from asyncio.tasks import sleep
from collections.abc import Awaitable, Callable, Collection, Coroutine
from functools import partial
from typing import Final

from exactlog.broker.log_cleaner import LogCleaner
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.deltalog.log_path import parse_segment_file_name
from exactlog.core.journal.erasure import Erasure
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, DecodeError, KafkaError
from exactlog.core.protocol.messages.delete_records import ErasureStatus, KeyErasure
from exactlog.core.record.batch_format import crc_is_valid
from exactlog.core.record.record_format import Record, decode_records
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.maintenance.compaction import CompactionSource
from exactlog.storage.maintenance.key_removal import KeyRemoval
from exactlog.storage.maintenance.pacing import AbandonedError
from exactlog.storage.maintenance.redaction import ErasingPass, Redaction
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.waiters import await_callback

_logger = logging.getLogger(__name__)

ERASURES_MAX: Final = 10_000
"""The limit for erasures that are running or whose outcome has not been requested yet."""
WAIT_S_MAX: Final = 30.0
"""The timeout for each wait of an erasure, such as that for an open transaction."""
_POLL_S: Final = 0.01
KEY_ERASURES_MAX: Final = 100
"""The same limit for erasures by key, each of which can hold megabytes of keys."""
_UNREQUESTED_S_MAX: Final = 30.0

type _Outcome = asyncio.Future[int | KafkaError]


class LogEraser:
    """Implements `Erasures`. Concurrent erasures in one partition share a pass. Used only on the event loop.

    Args:
        cleaner: returns the log cleaner, whose thread does the rewriting.
        flush_commit_journal: deletes the commit journal's files, and returns whether that succeeded.
        on_sync_failed: called with the reason when a sync fails.
        on_keys_erased: called after each erasure by key.
    """

    def __init__(
        self,
        cleaner: Callable[[], LogCleaner],
        flush_commit_journal: Callable[[], Awaitable[bool]],
        clock: Clock,
        *,
        on_sync_failed: Callable[[str], None],
        on_keys_erased: Callable[[], None],
    ) -> None:
        self._cleaner = cleaner
        self._flush_commit_journal = flush_commit_journal
        self._clock = clock
        self._on_sync_failed = on_sync_failed
        self._on_keys_erased = on_keys_erased
        self._outcomes: dict[tuple[PartitionLog, int], _Outcome] = {}
        self._waiting: dict[PartitionLog, dict[int, _Outcome]] = {}  # the erasures of each partition's next pass
        self._key_outcomes: dict[tuple[PartitionLog, KeyErasure], asyncio.Future[ErasureStatus | KafkaError]] = {}
        self._reached: dict[tuple[PartitionLog, KeyErasure], Callable[[], int]] = {}  # of the running pass
        self._passes: set[asyncio.Task[None]] = set()
        self._turn = asyncio.Lock()

    async def outcome(
        self, partition: PartitionLog, offset: int, *, wait_s: float, together_with: Collection[int] = ()
    ) -> int | None:
        """See `Erasures`."""
        self._start(partition, {offset, *together_with}, requested=offset)
        outcome = self._outcomes[partition, offset]
        if not outcome.done():
            await asyncio.wait([outcome], timeout=wait_s)
        if not outcome.done():
            return None
        if self._outcomes.get((partition, offset)) is outcome:
            del self._outcomes[partition, offset]
        if isinstance(result := outcome.result(), KafkaError):
            raise result
        return result

    async def key_outcome(self, partition: PartitionLog, erasure: KeyErasure, *, wait_s: float) -> ErasureStatus:
        """See `Erasures`."""
        name = partition, erasure
        if (outcome := self._key_outcomes.get(name)) is None:
            if len(self._key_outcomes) >= KEY_ERASURES_MAX:
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"at most {KEY_ERASURES_MAX} erasures can run at a time")
            outcome = self._key_outcomes[name] = asyncio.Future()
            self._start_pass(self._run_key_pass(partition, erasure, outcome))
        await asyncio.wait([outcome], timeout=wait_s)
        if not outcome.done():
            return ErasureStatus(reached_offset=self._reached.get(name, int)())
        if self._key_outcomes.get(name) is outcome:
            del self._key_outcomes[name]
        if isinstance(result := outcome.result(), KafkaError):
            raise result
        return result

    def stop(self) -> None:
        """Cancel the running erasures."""
        for task in self._passes:
            task.cancel()
        self._waiting.clear()
        stopped = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "the broker stopped")
        _fail_unfinished(self._outcomes.values(), stopped)
        _fail_unfinished(self._key_outcomes.values(), stopped)

    def _start(self, partition: PartitionLog, offsets: set[int], *, requested: int) -> None:
        """Add the new erasures to the next pass, and those that have failed, unless that failure is now reported."""
        for offset in offsets - {requested}:
            known = self._outcomes.get((partition, offset))
            if known is not None and known.done() and isinstance(known.result(), KafkaError):
                del self._outcomes[partition, offset]
        new = [offset for offset in offsets if (partition, offset) not in self._outcomes]
        if not new:
            return
        if len(self._outcomes) + len(new) > ERASURES_MAX:
            kept = {(partition, offset) for offset in offsets}
            self._outcomes = {key: each for key, each in self._outcomes.items() if key in kept or not each.done()}
        if len(self._outcomes) + len(new) > ERASURES_MAX:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"at most {ERASURES_MAX} erasures can run at a time")
        if partition not in self._waiting:
            self._waiting[partition] = {}
            self._start_pass(self._run_pass(partition))
        for offset in new:
            self._outcomes[partition, offset] = self._waiting[partition][offset] = asyncio.Future()

    def _start_pass(self, work: Coroutine[None, None, None]) -> None:
        task = start_task(work)
        self._passes.add(task)
        task.add_done_callback(self._passes.discard)

    async def _run_pass(self, partition: PartitionLog) -> None:
        async with self._turn:
            outcomes = self._waiting.pop(partition)
            try:
                if erasures := await _read_erasures(partition, outcomes):
                    for erasure, count in (await self._erase_journals(partition, erasures)).items():
                        outcomes[erasure.end_offset].set_result(count)
            except Exception as error:  # noqa: BLE001  every erasure of the pass reports it
                _fail_unfinished(outcomes.values(), self._report(partition, error))

    async def _run_key_pass(
        self, partition: PartitionLog, erasure: KeyErasure, outcome: asyncio.Future[ErasureStatus | KafkaError]
    ) -> None:
        async with self._turn:
            try:
                outcome.set_result(await self._erase_keys(partition, erasure))
            except Exception as error:  # noqa: BLE001  the client gets it
                outcome.set_result(self._report(partition, error))
            self._reached.clear()
        # If the client has died, its keys must not stay in memory.
        asyncio.get_running_loop().call_later(_UNREQUESTED_S_MAX, self._forget, weakref.ref(outcome))

    def _forget(self, outcome: Callable[[], object]) -> None:
        self._key_outcomes = {name: each for name, each in self._key_outcomes.items() if each is not outcome()}

    def _report(self, partition: PartitionLog, error: Exception) -> KafkaError:
        if isinstance(error, SyncFailedError):
            self._on_sync_failed(f"{partition.topic_partition}: {error}")
        failure = _failure(error)
        if failure.error_code is not ErrorCode.POLICY_VIOLATION:
            _logger.error("%s: an erasure failed: %s", partition.topic_partition, failure)
        return failure

    async def _erase_journals(self, partition: PartitionLog, erasures: list[Erasure]) -> dict[Erasure, int]:
        # A reader learns of the erasure before it meets a rewritten record only if the action is visible to it.
        end_offset = max(erasure.end_offset for erasure in erasures)
        await _wait_until(partition, lambda: partition.last_stable_offset > end_offset, "an open transaction to end")
        async with self._cleaner().rewriting(partition) as pacer:
            redaction = Redaction(partition.files, partition.directory, erasures, pause=pacer.pause)
            await self._rewrite(partition, redaction)
        await self._delete_copies(partition)
        return redaction.counts

    async def _erase_keys(self, partition: PartitionLog, erasure: KeyErasure) -> ErasureStatus:
        cleaner, topic = self._cleaner(), partition.topic_partition.topic
        async with cleaner.rewriting(partition) as pacer:
            removal = KeyRemoval(partition.files, partition.directory, topic, erasure, pause=pacer.pause)
            self._reached[partition, erasure] = lambda: removal.filter.reached_offset
            if erasure.is_search:
                segments = CompactionSource.of(partition.committed).segments
                search = partial(removal.search, segments, log_start=partition.log_start_offset)
                return await cleaner.on_thread(partition, search)
            await self._rewrite(partition, removal)
        await self._delete_copies(partition)
        self._on_keys_erased()
        return ErasureStatus(record_count=removal.filter.removed)

    async def _rewrite(self, partition: PartitionLog, erasing: ErasingPass) -> None:
        cleaner = self._cleaner()
        segments = CompactionSource.of(partition.committed).segments
        last_base = await cleaner.on_thread(partition, partial(erasing.scan, segments))
        if last_base is not None:
            await _seal(partition, last_base)
            segments = CompactionSource.of(partition.committed).segments
            change = await cleaner.on_thread(partition, partial(erasing.rewrite, segments))
            if change is not None:
                await cleaner.publish(partition, erasing, change)

    async def _delete_copies(self, partition: PartitionLog) -> None:
        if not await self._flush_commit_journal() or partition.storage_error is not None:
            raise OSError("the commit journal's files cannot be deleted; the broker's log has the cause")
        await self._delete_replaced(partition)

    async def _delete_replaced(self, partition: PartitionLog) -> None:
        """Delete the files of all removed segments, including those that retention or an earlier attempt has left."""

        def is_swept() -> bool:
            if partition.sweep_removed(now_ms=self._clock.now_ms(), is_urgent=True):
                partition.when_published(lambda _: None)
            return not partition.committed.has_removed_files

        await _wait_until(partition, is_swept, "the checkpoints that replace the old segments")
        kept, end_offset = {segment.name for segment in partition.segments}, partition.high_watermark
        oldest = {parsed.base: parsed.generation for parsed in map(parse_segment_file_name, kept) if parsed}
        await partition.background.wait()
        # The background work only logs a failure.
        for name in await asyncio.to_thread(partition.files.filesystem.list_names, partition.directory):
            parsed = parse_segment_file_name(name)
            if (
                parsed
                and parsed.base < end_offset
                and parsed.generation < oldest.get(parsed.base, parsed.generation + 1)
            ):
                raise OSError(f"cannot delete {partition.directory}/{name}; correct the cause and restart the broker")


def _fail_unfinished[T](outcomes: Collection[asyncio.Future[T | KafkaError]], failure: KafkaError) -> None:
    for outcome in outcomes:
        if not outcome.done():
            outcome.set_result(failure)


async def _read_erasures(partition: PartitionLog, outcomes: dict[int, _Outcome]) -> list[Erasure]:
    """Return the erasures at some offsets. An offset that has none fails alone."""
    erasures = []
    records: dict[int, Record] = {}
    for offset in sorted(outcomes):
        try:
            if offset not in records:
                records = await _read_batch(partition, offset)
            erasures.append(Erasure(partition.topic_partition, records[offset]))
        except (DecodeError, DamageError, OSError) as error:
            outcomes[offset].set_result(_failure(error))
    return erasures


async def _read_batch(partition: PartitionLog, offset: int) -> dict[int, Record]:
    """Return the record at an offset and the others of its batch, by offset."""
    if not partition.log_start_offset <= offset < partition.high_watermark:
        raise DecodeError(f"{partition.topic_partition} has no record at offset {offset}")
    end_offset = partition.high_watermark
    batch = bytes(partition.committed.read(offset, end_offset=end_offset, bytes_max=1, at_least_one_batch=True))

    def decode() -> dict[int, Record]:
        if not crc_is_valid(batch):
            raise DecodeError(f"{partition.topic_partition}: the batch at offset {offset} is corrupt")
        records: dict[int, Record] = {record.offset: record for record in decode_records(batch)}
        if offset not in records:
            raise DecodeError(f"{partition.topic_partition} has no record at offset {offset}")
        return records

    return await asyncio.to_thread(decode)


async def _seal(partition: PartitionLog, base_offset: int) -> None:
    """Wait until the segments up to the one at `base_offset` receive no more appends and have no open transaction."""
    if partition.upgrade_format():  # In format 1, the last segment cannot be rewritten.
        await await_callback(partition.when_published)

    def is_sealed() -> bool:
        if any(each.base_offset <= base_offset for each in partition.segments[partition.committed.sealed_count :]):
            partition.roll()
            return False
        ends = (each.next_offset for each in partition.segments if each.base_offset <= base_offset)
        return partition.has_current_format and max(ends, default=0) <= partition.last_stable_offset

    await _wait_until(partition, is_sealed, "an open transaction to end")
    await await_callback(partition.when_published)


async def _wait_until(partition: PartitionLog, is_done: Callable[[], bool], what: str) -> None:
    deadline = asyncio.get_running_loop().time() + WAIT_S_MAX
    while not is_done():
        if partition.failure is not None:
            raise OSError(partition.failure)
        if asyncio.get_running_loop().time() > deadline:
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"the broker waited {WAIT_S_MAX:.0f} s for {what}")
        await sleep(_POLL_S)


def _failure(error: Exception) -> KafkaError:
    match error:
        case KafkaError():
            return error
        case DamageError():
            return KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, f"{error}; {error.hint}")
        case DecodeError():
            return KafkaError(ErrorCode.INVALID_REQUEST, str(error))
        case AbandonedError():
            return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the partition changed, or a disk is nearly full")
        case OSError() | SyncFailedError():
            return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error))
        case _:
            _logger.error("an erasure failed with an internal error", exc_info=error)
            return KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, f"internal error: {error!r}")
