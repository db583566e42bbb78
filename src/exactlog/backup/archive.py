"""Moves a topic's oldest records to an archive: a backup with one cut, which holds one range of one topic.

The records come from fetches, so the broker needs neither a backup nor room on its disk.

The invariant is that a record is trimmed only after its copy has been read back. The steps are:

1. Take the location with a label that holds the plan. A repeated command follows that plan and not its own, because
   `@-90d` means a later time on each run.
2. Upload the objects, and read them all back. Their names and bytes follow from the plan, so a repeated command, or a
   second one at the same time, keeps those that exist. Nothing ever deletes an object.
3. Claim the range in the broker, create the manifest, and trim to exactly its offsets.

Readers see the archive from step 3 on. So a command that fails earlier leaves no second copy that they could count.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TypeAlias

from exactlog.backup.archive_claim import claim_range, require_permission_to_claim, require_unclaimed
from exactlog.backup.archive_plan import NEW_LOCATION, check_log, new_plan, read_plan
from exactlog.backup.archive_table import ArchiveTable
from exactlog.backup.errors import BackupConflictError
from exactlog.backup.object_store import ObjectStore
from exactlog.backup.parallel import on_daemon_thread
from exactlog.backup.reader import BackupReader, CutPrunedError
from exactlog.backup.uploader import Uploader
from exactlog.backup.verify import verify_archive
from exactlog.client.ports import Client, TopicDescription
from exactlog.core.backup.backup_format import (
    ARCHIVE_CUT,
    CUTS,
    DATA,
    LABEL_NAME,
    ArchivePlan,
    Manifest,
    PartitionEntry,
    StoredCatalog,
    StoredTopic,
    encode_archive_label,
    encode_document,
    encode_manifest,
    print_cut_name,
)
from exactlog.core.deltalog.commit_format import FORMAT_VERSION, TableMetadata
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.log.positions import EpochStart
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, DataLossError, KafkaError, NotFoundError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition
from exactlog.core.model.topic_name import SCHEMAS_TOPIC

Offsets: TypeAlias = Mapping[TopicPartition, Offset]
StepProgress: TypeAlias = Callable[[str, int, int], None]
"""Receives the unit of the current step, the finished amount and the total."""


class TopicArchiver:
    """Archives and trims one topic.

    Args:
        say: receives notices for the user.
    """

    def __init__(self, client: Client, store: ObjectStore, *, say: Callable[[str], None]) -> None:
        self._client = client
        self._store = store
        self._reader = BackupReader(store)
        self._say = say

    async def plan(self, topic: str, ends: Offsets) -> ArchivePlan | None:
        """Return the plan that `move` must follow, or None if there is nothing to move. It writes nothing.

        Raises:
            UnsupportedError: such a topic cannot be archived.
            BackupConflictError: the location cannot take this range, or another archive has some of its records.
            LogChangedError: it holds an archive of another topic with this name.
        """
        url = self._store.url
        wanted = await new_plan(self._client, await self._client.describe_topic(topic), ends, self._say)
        has_records = any(each.start_offset < each.end_offset for each in wanted.ranges)
        begun = await _blocking(partial(read_plan, self._store))
        if begun is None:
            await require_unclaimed(self._client, wanted, url)
            return wanted if has_records else None
        if begun.topic != topic:
            raise BackupConflictError(f"{url} holds an archive of topic {begun.topic}", hint=NEW_LOCATION)
        histories = await check_log(self._client, begun, url)
        if await self._published() is None:
            await require_unclaimed(self._client, begun, url)
        elif all(histories[name].start_offset >= end for name, end in begun.ends.items()):
            if has_records:
                raise BackupConflictError(
                    f"the archive at {url} is finished, and cannot take more records", hint=NEW_LOCATION
                )
            return None
        self._say(f"finishing the archive at {url}, with the offsets that it was begun with")
        return begun

    async def move(
        self, plan: ArchivePlan, *, confirm: Callable[[], Awaitable[None]], progress: StepProgress
    ) -> tuple[Offsets, int]:
        """Copy, verify and trim. Return the new start offsets, and the number of archived records.

        Args:
            confirm: raises if the records must stay. It is called again after the copy, which can take hours.
        """
        await confirm()
        await self._client.delete_records(dict.fromkeys(plan.ends, Offset(0)))  # which only checks the permission
        await require_permission_to_claim(self._client, plan)
        await _blocking(partial(self._write_label, plan))
        published = await self._published()
        manifest = published or await self._copy(plan, partial(progress, "offsets"))
        records = await self._verify(manifest, progress)
        await confirm()
        await check_log(self._client, plan, self._store.url)
        if published is None:
            await claim_range(self._client, plan, self._store.url)
            if (stored := await _blocking(partial(self._publish, manifest))) != manifest:
                await self._verify(stored, progress)  # Another run of this command was faster.
        return await self._client.delete_records(plan.ends), records

    def _write_label(self, plan: ArchivePlan) -> None:
        self._store.create(LABEL_NAME, encode_archive_label(plan))
        if read_plan(self._store) != plan:
            raise BackupConflictError(
                f"another command has just begun an archive at {self._store.url}",
                hint="Wait for it, or repeat this command to finish that archive.",
            )

    async def _published(self) -> Manifest | None:
        try:
            return await _blocking(partial(self._reader.manifest, ARCHIVE_CUT))
        except CutPrunedError:
            return None

    def _publish(self, manifest: Manifest) -> Manifest:
        """Create the manifest, and return the one that is stored."""
        self._store.create(f"{CUTS}/{print_cut_name(ARCHIVE_CUT)}", encode_manifest(manifest))
        stored = self._reader.manifest(ARCHIVE_CUT)
        if stored.archive != manifest.archive:
            raise BackupConflictError(f"another writer has taken {self._store.url}", hint=NEW_LOCATION)
        return stored

    async def _verify(self, manifest: Manifest, progress: StepProgress) -> int:
        try:
            return await _blocking(partial(verify_archive, self._store, manifest, partial(progress, "bytes")))
        except DamageError as error:
            raise DamageError(str(error), hint="Nothing was trimmed. Delete that archive, and try again.") from error

    async def _copy(self, plan: ArchivePlan, progress: Callable[[int, int], None]) -> Manifest:
        """Upload everything but the manifest."""
        histories = await check_log(self._client, plan, self._store.url)
        existing = await _blocking(partial(self._store.sizes, DATA))
        fixed = Uploader(self._store, writer=plan.writer, existing=existing)
        # The schemas and the settings can change between two attempts, so their objects get new names.
        varying = Uploader(self._store)
        topics = [_stored_topic(await self._client.describe_topic(plan.topic), len(plan.ranges))]
        entries, records, done = [], 0, 0
        total = sum(each.end_offset - each.start_offset for each in plan.ranges)
        for each in plan.ranges:
            name, offsets = TopicPartition(plan.topic, each.partition), range(each.start_offset, each.end_offset)
            table = await self._fetch(name, offsets, fixed, partial(_report, progress, done - offsets.start, total))
            entries.append(
                await _describe(table, topics[0], name, histories[name].epochs, varying, time_ms=plan.time_ms)
            )
            records += table.records
            done += len(offsets)
        if (schemas := await self._find_schemas()) is not None:
            name = TopicPartition(SCHEMAS_TOPIC, 0)
            history = (await self._client.describe_histories([name]))[name]
            table = await self._fetch(name, range(history.start_offset, history.end_offset), varying, lambda _: None)
            topics.append(_stored_topic(schemas, 1))
            entries.append(await _describe(table, topics[1], name, history.epochs, varying, time_ms=plan.time_ms))
        catalog = await _blocking(partial(varying.add, encode_document(StoredCatalog(topics=(*topics,), settings={}))))
        await _blocking(fixed.flush)
        await _blocking(varying.flush)
        return Manifest(
            series=plan.writer,
            writer=plan.writer,
            number=ARCHIVE_CUT,
            time_ms=plan.time_ms,
            cluster_id=(await self._client.describe_cluster()).cluster_id or "",
            leader_epoch=max(each.epoch or 0 for each in plan.ranges),
            size_bytes=fixed.added_bytes + varying.added_bytes,
            catalog=catalog,
            partitions=tuple(entries),
            archive=plan,
            records=records,
        )

    async def _fetch(
        self, name: TopicPartition, offsets: range, uploader: Uploader, reached: Callable[[int], None]
    ) -> ArchiveTable:
        """Upload a range of one partition. Each fetch runs beside the upload of the one before it."""
        table = ArchiveTable(uploader, offsets)
        adding = on_daemon_thread(lambda: None)
        try:
            async for batches in self._client.consume_batches(name, Offset(offsets.start), Offset(offsets.stop)):
                await asyncio.wrap_future(adding)
                adding = on_daemon_thread(partial(table.add, batches))
                reached(min(offsets.stop, batches[-1][0].next_offset))
        except OffsetOutOfRangeError as error:
            raise DataLossError(
                f"cannot finish the archive at {self._store.url}, because a trim or the retention has deleted records "
                f"of its range: {name} now starts at offset {error.oldest}",
                hint="This command trimmed nothing. Delete the unfinished archive, and try again. If the topic has "
                "a retention, raise it first.",
            ) from error
        await asyncio.wrap_future(adding)
        await _blocking(table.seal)
        return table

    async def _find_schemas(self) -> TopicDescription | None:
        """Describe the registry's topic, if there is one that this user may read."""
        try:
            found = await self._client.describe_topic(SCHEMAS_TOPIC, configs="none")
            name = TopicPartition(SCHEMAS_TOPIC, 0)
            history = (await self._client.describe_histories([name]))[name]
            start, end = Offset(history.start_offset), Offset(history.end_offset)
            async for _ in self._client.consume_batches(name, start, min(end, Offset(start + 1))):
                pass
        except NotFoundError:
            return None
        except KafkaError as error:
            if error.kafka_error is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                raise
            self._say(f"you may not read {SCHEMAS_TOPIC}, so a read of this archive with schemas must name a registry")
            return None
        return found


async def _blocking[T](work: Callable[[], T]) -> T:
    """Wait for requests to the store, in a way that Ctrl-C can end."""
    return await asyncio.wrap_future(on_daemon_thread(work))


def _report(progress: Callable[[int, int], None], before: int, total: int, offset: int) -> None:
    progress(before + offset, total)


def _stored_topic(topic: TopicDescription, partition_count: int) -> StoredTopic:
    assert topic.topic_id is not None, "the plan has required topic ids"
    config = {each.name: each.value for each in topic.configs if not each.is_default and each.value is not None}
    return StoredTopic(name=topic.name, topic_id=topic.topic_id, partition_count=partition_count, config=config)


async def _describe(
    table: ArchiveTable,
    topic: StoredTopic,
    name: TopicPartition,
    epochs: Sequence[EpochStart],
    uploader: Uploader,
    *,
    time_ms: int,
) -> PartitionEntry:
    metadata = TableMetadata(
        topic=topic.name,
        partition=name.partition,
        topic_id=topic.topic_id,
        created=format_timestamp(TimestampMs(time_ms)),
        format_version=FORMAT_VERSION,
        config=dict(topic.config),
    )
    extent = await _blocking(lambda: uploader.add(encode_document(table.describe(metadata, epochs, uploader))))
    return PartitionEntry(*name, extent, committing=())
