"""Background maintenance: retention, compaction, version expiry, and the deletion of files that they leave."""

import asyncio
import logging
import sys
from asyncio.tasks import sleep
from collections.abc import Callable, Sequence
from uuid import UUID
from weakref import WeakKeyDictionary

from exactlog.broker.log_cleaner import LogCleaner
from exactlog.broker.pack_merging import PackMerging
from exactlog.broker.publish_batch import PublishBatch
from exactlog.broker.services import BrokerServices, allows_format
from exactlog.broker.shares.maintenance import ShareMaintenance
from exactlog.broker.topics.topic_registry import NotOpenYet, Topic
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.deltalog.version_cleanup import PACK_VERSIONS
from exactlog.core.deltalog.wrong_times import is_ahead
from exactlog.core.log.retention import UNLIMITED, Retention, configured_retention
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.storage.guarded_clock import deletion_time_ms
from exactlog.storage.maintenance.misdated_segments import date_segments
from exactlog.storage.maintenance.vacuum import VacuumReport, expire_obsolete
from exactlog.storage.member_advice import correct_advice
from exactlog.storage.partition.lifetime import Lifetime
from exactlog.storage.partition.partition_log import PartitionLog

_logger = logging.getLogger(__name__)


class TopicMaintenance:
    """The maintenance tasks of one broker. Call `start_retention`, `sweep` and `cleaner.start` periodically."""

    def __init__(self, services: BrokerServices, *, on_sync_failed: Callable[[str], None]) -> None:
        self._topics = services.topics
        self._topics.when_deleted(lambda _: services.scheduler.forget_deleted())
        self._topics_in_seconds: set[UUID] = set()
        self._topics.when_deleted(lambda topic: self._topics_in_seconds.discard(topic.topic_id))
        self._clock = services.clock
        self._group_losses = services.groups.losses
        self._cluster = services.cluster
        self._versions_retention_ms = services.config.delta_versions_retention_ms
        self._retaining: asyncio.Task[None] | None = None
        self._sweeping: asyncio.Task[None] | None = None
        self._expiry_limits: WeakKeyDictionary[Lifetime, tuple[int, int]] = WeakKeyDictionary()
        """The limits of each partition's last expiry, which need not be repeated until they change."""
        self._seen_versions: WeakKeyDictionary[Lifetime, tuple[DeltaVersion, int]] = WeakKeyDictionary()
        """A version of each partition whose stored times are in the future, and the monotonic time when it existed."""
        self._expired = services.metrics.counter("exactlog_delta_versions_expired_total", "Expired delta versions.")
        self.shares = ShareMaintenance(services)
        self._merging = PackMerging(services)
        self.cleaner = LogCleaner(services, on_compacted=self._retain, on_sync_failed=on_sync_failed)

    def start_retention(self) -> None:
        """Start retention, version expiry and the merging of packs, unless the previous run is still in progress."""
        if self._retaining is None or self._retaining.done():
            self._retaining = start_task(self._retain_all())

    def sweep(self) -> None:
        """Delete the files of deleted topics and removed segments whose delay has expired.

        Segments are deleted one partition at a time, and only if the previous sweep has finished.
        """
        self._topics.sweep_deleted()
        if self._sweeping is None or self._sweeping.done():
            found = [partition for partition in self._topics.open_partitions() if partition.committed.has_removed_files]
            if found:
                self._sweeping = start_task(self._sweep_all(found, now_ms=self._clock.now_ms()))

    async def wait(self) -> None:
        """Wait for the running tasks."""
        if running := [task for task in (self._retaining, self._sweeping, self.cleaner.running) if task is not None]:
            await asyncio.wait(running)

    def stop(self) -> None:
        """Cancel the running tasks."""
        self.cleaner.stop()
        self.shares.stop()
        self._merging.stop()
        for task in (self._retaining, self._sweeping):
            if task is not None:
                task.cancel()

    async def _sweep_all(self, partitions: Sequence[PartitionLog], *, now_ms: int) -> None:
        changed = PublishBatch()
        for partition in partitions:
            if partition.sweep_removed(now_ms=now_ms):
                await changed.add(partition)
            await sleep(0)
        await changed.wait()

    async def _retain_all(self) -> None:
        changed = PublishBatch()
        for topic in self._topics.topics():
            for index in range(topic.partition_count):
                # Retention and merging also apply to partitions that have not been used since startup, so open them.
                if isinstance(self._topics.partition(topic.name, index), NotOpenYet):
                    await self._topics.open(topic.name, index)
                partition = self._topics.partition(topic.name, index)
                if isinstance(partition, PartitionLog) and self._retain(partition):
                    await changed.add(partition)
                await sleep(0)
        for partition in self._topics.open_partitions():
            # Only a table that is long enough to be packed gains from the newer format.
            is_long = partition.table.version >= PACK_VERSIONS
            if is_long and allows_format(self._cluster, ClusterFormat.RELEASE_0_2) and partition.upgrade_format():
                await changed.add(partition)
            await self._expire_versions(partition)
        await changed.wait()
        self._merging.start()

    def _retain(self, partition: PartitionLog) -> bool:
        """Apply retention, unless the log cleaner does so after its pass. Return whether that creates a version."""
        topic = self._topics.by_name(partition.topic_partition.topic)
        retention = None if topic is None else retention_of(topic)
        if topic is None or retention is None or partition is self.cleaner.compacting:
            return False
        now_ms = deletion_time_ms(self._clock)
        before = partition.pending_metadata
        written_ms = None if retention.ms is None else self._date_segments(topic, partition)
        has_removed = partition.apply_retention(retention, now_ms=now_ms, written_ms=written_ms)
        if has_removed:
            self._group_losses.watch(partition)
        return has_removed or partition.pending_metadata is not before

    def _date_segments(self, topic: Topic, partition: PartitionLog) -> dict[str, int]:
        """Return the times that replace wrong timestamps, and warn once for each topic that has them in seconds."""
        dates = date_segments(partition, topic.config, self._clock)
        if dates.in_seconds and topic.topic_id not in self._topics_in_seconds:
            self._topics_in_seconds.add(topic.topic_id)
            _logger.warning(
                "topic %s has timestamps that look like seconds since 1970, so retention uses the broker's clock for "
                "those records. Reads by timestamp take them for 1970; change the producer to send milliseconds",
                topic.name,
            )
        return {**dates.in_future, **dates.in_seconds}

    def _is_ahead(self, partition: PartitionLog) -> bool:
        return is_ahead(parse_timestamp(partition.table.timestamp), now_ms=self._clock.now_ms())

    def _aged_version(self, partition: PartitionLog) -> DeltaVersion | None:
        """Return a version that is older than `delta.versions.retention.ms` by elapsed time, once in that period."""
        now_ms = self._clock.monotonic_ms()
        newest = partition.table.version, now_ms
        version, seen_ms = self._seen_versions.setdefault(partition.lifetime, newest)
        if now_ms - seen_ms < self._versions_retention_ms:
            return None
        self._seen_versions[partition.lifetime] = newest
        return version if self._versions_retention_ms else partition.table.version

    async def _expire_versions(self, partition: PartitionLog) -> None:
        limits = first_unpacked, gone_offset = partition.committed.expiry_limits
        if self._versions_retention_ms < 0 or partition.failure is not None or not first_unpacked or not gone_offset:
            return
        if self._versions_retention_ms == 0 and self._expiry_limits.get(partition.lifetime) == limits:
            return
        before_ms = deletion_time_ms(self._clock) - self._versions_retention_ms
        if self._is_ahead(partition) and (aged := self._aged_version(partition)) is not None:
            first_unpacked = min(first_unpacked, aged)
            before_ms = sys.maxsize

        def work() -> VacuumReport:
            try:
                return expire_obsolete(
                    partition.files.filesystem,
                    partition.directory,
                    first_unpacked=first_unpacked,
                    gone_offset=gone_offset,
                    before_ms=before_ms,
                )
            except DamageError as error:
                correct_advice(error, partition.directory)
                _logger.error("cannot expire the versions of %s: %s; %s", partition.topic_partition, error, error.hint)
                return VacuumReport(oldest_version=first_unpacked, newest_version=first_unpacked, reason=str(error))

        def then(report: VacuumReport | None) -> None:
            if report is not None:
                self._expiry_limits[partition.lifetime] = limits
                self._expired.inc(report.versions_expired)
                partition.committed.delta_log_usage.add(files=-report.files_removed, size_bytes=-report.bytes_freed)

        partition.background.submit(work, then)
        await partition.background.wait()


def retention_of(topic: Topic) -> Retention | None:
    """Return a topic's retention, or None if it has none. Coordinators clean up their own topics."""
    retention = configured_retention(topic.config)
    return None if topic.is_internal or retention == UNLIMITED else retention
