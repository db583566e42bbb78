"""Moves a topic's oldest records to the next part of an archive: a backup with one cut, which holds one range.

The records come from fetches, so the broker needs neither a backup nor room on its disk.

The invariant is that a record is trimmed only after its copy has been read back. The steps are:

1. Take the part's number with a label that holds the plan. A repeated command follows that plan and not its own,
   because `@-90d` means a later time on each run.
2. Upload the objects, and read them all back. Their names and bytes follow from the plan, so a repeated command, or a
   second one at the same time, keeps those that exist. It never deletes an object.
3. Claim the range in the broker, create the manifest, record the part in the broker, and trim to exactly its offsets.

Readers see the part from step 3 on. So a command that fails earlier leaves no second copy that they could count.

A restore of the broker brings archived records back, and takes back what the broker knew of their parts. The location
still knows them, so they are read back and trimmed again without a copy. But a restored log also reuses the offsets
that it has lost, so each part must match the log's topic id and epochs.
"""

import asyncio
import shlex
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.backup.archive_claim import (
    TopicArchives,
    forgetting_command,
    load_archives,
    require_permission_to_claim,
    update_archives,
)
from exactlog.backup.archive_location import NEW_LOCATION, ArchiveLocation, describe_location
from exactlog.backup.archive_plan import blocking, check_log, end_of_run, new_plan
from exactlog.backup.archive_table import ArchiveTable
from exactlog.backup.errors import BackupConflictError
from exactlog.backup.location import open_store
from exactlog.backup.object_store import ObjectStore
from exactlog.backup.parallel import on_daemon_thread
from exactlog.backup.uploader import Uploader
from exactlog.backup.verify import verify_archive
from exactlog.client.ports import Client, TopicDescription
from exactlog.core.backup.backup_format import (
    ARCHIVE_CUT,
    CUTS,
    DATA,
    ArchivePart,
    ArchivePlan,
    Manifest,
    PartitionEntry,
    StoredCatalog,
    StoredTopic,
    encode_document,
    encode_manifest,
    print_cut_name,
)
from exactlog.core.deltalog.commit_format import FORMAT_VERSION, TableMetadata
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.log.positions import EpochStart
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import (
    DamageError,
    DataLossError,
    KafkaError,
    NotFoundError,
    OffsetOutOfRangeError,
    UnsupportedError,
)
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition
from exactlog.core.model.topic_name import SCHEMAS_TOPIC

type Offsets = Mapping[TopicPartition, Offset]
type StepProgress = Callable[[str, int, int], None]
"""Receives the unit of the current step, the finished amount and the total."""


class ArchiveJob(Struct, frozen=True, kw_only=True):
    """The work of one command.

    Attributes:
        parts: the location's finished parts.
        plan: the plan of the part after them, if there is one to write.
        held: the finished parts, of any location, whose records the topic still has.
        ends: the offsets to which the topic is trimmed.
        is_first: whether the broker knows no archived record of the topic yet.
    """

    topic: str
    topic_id: UUID
    parts: Sequence[ArchivePart]
    plan: ArchivePlan | None
    held: Sequence[tuple[ArchiveLocation, ArchivePart]]
    ends: Offsets
    is_first: bool


class TopicArchiver:
    """Archives and trims one topic.

    Args:
        say: receives notices for the user.
    """

    def __init__(self, client: Client, store: ObjectStore, *, say: Callable[[str], None]) -> None:
        self._client = client
        self._location = ArchiveLocation(store)
        self._url = store.url
        self._say = say

    async def plan(self, topic: str, ends: Offsets) -> ArchiveJob | None:
        """Return the job that `move` must do, or None if there is nothing to trim. It writes nothing.

        Raises:
            UnsupportedError: such a topic cannot be archived.
            BackupConflictError: the location cannot take this range, or another archive has some of its records.
            NotFoundError: the location lacks parts that the broker has recorded for it.
            LogChangedError: the location has other records at the topic's offsets.
        """
        described = await self._client.describe_topic(topic)
        if described.topic_id is None:
            raise UnsupportedError(f"cannot archive topic {topic}, because the broker reports no topic ids")
        # Before the parts are listed, because a concurrent command writes its part first and then records it.
        recorded = await load_archives(self._client, described.topic_id)
        await blocking(self._location.require_usable)
        parts = await blocking(self._location.parts)
        begun = await blocking(partial(self._location.unfinished, parts))
        if (first := parts[0].plan if parts else begun) is not None and first.topic != topic:
            raise BackupConflictError(f"{self._url} holds an archive of topic {first.topic}", hint=NEW_LOCATION)
        self._require_recorded_parts(recorded, parts)
        await self._check_log(parts, begun)
        archives = await load_archives(self._client, described.topic_id)
        names = [TopicPartition(topic, each.partition) for each in described.partitions]
        starts = {name: each.start_offset for name, each in (await self._client.describe_histories(names)).items()}
        held, archived = await blocking(partial(self._find_held, parts, archives, starts))
        plan = await new_plan(self._client, described, ends, parts=parts, archived=archived, say=self._say)
        # A command that has died before its trim has left its claim. A restore would have taken that back too.
        writers = {writer for name, (end, writer, _) in archives.claims.items() if end > starts[name]}
        interrupted = begun or next((each.plan for each in parts[-1:] if each.plan.writer in writers), None)
        if interrupted is not None:
            self._say(f"finishing the archive at {self._url}, with the offsets that it was begun with")
            ends = {name: Offset(offsets.stop) for name, offsets in interrupted.offsets.items()}
        written = begun if interrupted is not None or not plan.offsets else plan
        if written is not None:
            self._require_unclaimed(archives, parts, written)
            for name, offsets in written.offsets.items():
                archived[name].append(offsets)
        reached = {name: Offset(min(end, end_of_run(starts[name], archived[name]))) for name, end in ends.items()}
        if written is None and all(end <= starts[name] for name, end in reached.items()):
            return None
        return ArchiveJob(
            topic=topic,
            topic_id=described.topic_id,
            parts=parts,
            plan=written,
            held=held,
            ends={name: Offset(max(end, starts[name])) for name, end in reached.items()},
            is_first=not any(each.location_id for known in archives.known.values() for each in known),
        )

    async def move(
        self, job: ArchiveJob, *, confirm: Callable[[], Awaitable[None]], progress: StepProgress
    ) -> tuple[Offsets, int]:
        """Copy, verify and trim. Return the new start offsets, and the number of verified records.

        Args:
            confirm: raises if the records must stay. It is called again after the copy, which can take hours.
        """
        await confirm()
        await self._client.delete_records(dict.fromkeys(job.ends, Offset(0)))  # which only checks the permission
        await require_permission_to_claim(self._client, job.topic_id)
        records, parts = 0, list(job.parts)
        for location, part in job.held:
            reader, manifest = await blocking(partial(location.open, part))
            records += await blocking(partial(verify_archive, reader.store, manifest, partial(progress, "bytes")))
        if job.plan is None:
            await confirm()
            await self._check_log(parts, None)
        else:
            manifest = await self._write_part(job, job.plan, confirm, progress)
            parts.append(ArchivePart(len(parts) + 1, job.plan, manifest.times))
            records += manifest.records
        if parts:
            await blocking(partial(self._location.write_index, parts))
            known = {TopicPartition(job.topic, at): each for at, each in describe_location(self._url, parts).items()}
            await update_archives(self._client, job.topic_id, lambda archives: archives.record(known))
        return await self._client.delete_records(job.ends), records

    def _require_recorded_parts(self, archives: TopicArchives, parts: Sequence[ArchivePart]) -> None:
        """Raise `NotFoundError` if the location has lost parts, because it would probably lose the next one too."""
        own_id = parts[0].plan.writer if parts else None
        ends = {name: offsets.stop for part in parts for name, offsets in part.plan.offsets.items()}
        for name, known in archives.known.items():
            for each in known:
                is_own = each.location_id == own_id
                start = ends.get(name, each.start_offset) if is_own else each.start_offset
                if each.location_id and (is_own or each.url == self._url) and start < each.end_offset:
                    raise NotFoundError(
                        f"topic {name.topic} was not trimmed, because {self._url} should have offsets {start} to "
                        f"{each.end_offset - 1} of {name}, but they are not there",
                        hint="Check that its disk is mounted. If the archive has moved, give --archive its new "
                        f"location. If you have deleted it, run `{forgetting_command(name.topic, each.url)}`.",
                    )

    def _find_held(
        self, parts: Sequence[ArchivePart], archives: TopicArchives, starts: Mapping[TopicPartition, int]
    ) -> tuple[list[tuple[ArchiveLocation, ArchivePart]], defaultdict[TopicPartition, list[range]]]:
        """Find the finished parts whose records the topic still has, and those records' offsets."""
        own_id = parts[0].plan.writer if parts else None
        own = {name: offsets.stop for part in parts for name, offsets in part.plan.offsets.items()}
        found = [(self._location, parts, own)]
        others: defaultdict[tuple[str, str], dict[TopicPartition, int]] = defaultdict(dict)
        for name, known in archives.known.items():
            for each in known:
                if each.location_id not in {"", own_id} and each.end_offset > starts[name]:
                    others[each.url, each.location_id][name] = each.end_offset
        for (url, location_id), ends in others.items():
            location = ArchiveLocation(open_store(url))
            if not (listed := location.parts()) or listed[0].plan.writer != location_id:
                raise BackupConflictError(
                    f"the archive at {url} should have records that {min(ends)} still has, but it is not there",
                    hint=f"If you have deleted it, run `{forgetting_command(min(ends).topic, url)}`.",
                )
            found.append((location, listed, ends))
        held, archived = [], defaultdict[TopicPartition, list[range]](list)
        for location, each_parts, ends in found:
            for part in each_parts:
                shared = {
                    name: each[: max(0, ends.get(name, 0) - each.start)] for name, each in part.plan.offsets.items()
                }
                if untrimmed := {name: each for name, each in shared.items() if each and each.stop > starts[name]}:
                    held.append((location, part))
                for name, offsets in untrimmed.items():
                    archived[name].append(offsets)
        return held, archived

    async def _check_log(self, parts: Sequence[ArchivePart], plan: ArchivePlan | None) -> None:
        if parts:
            add = shlex.join(["exactlog", "topic", "archives", parts[0].plan.topic, "--add", self._url])
            hint = (
                f"Keep this archive, and run `{add}`. Then archive to a new location, which gets only the new records."
            )
            await check_log(self._client, [each.plan for each in parts], self._url, hint=hint)
        if plan is not None:
            await check_log(self._client, [plan], self._url, hint=self._location.deletion_hint(len(parts) + 1))

    def _require_unclaimed(self, archives: TopicArchives, parts: Sequence[ArchivePart], plan: ArchivePlan) -> None:
        location_id = (parts[0].plan if parts else plan).writer
        archives.require_unclaimed(plan, self._url, location_id, hint=self._location.deletion_hint(len(parts) + 1))

    async def _write_part(
        self, job: ArchiveJob, plan: ArchivePlan, confirm: Callable[[], Awaitable[None]], progress: StepProgress
    ) -> Manifest:
        """Copy, verify and publish a part, and return the manifest that is stored."""
        number = len(job.parts) + 1

        def claim(archives: TopicArchives) -> None:
            self._require_unclaimed(archives, job.parts, plan)
            archives.claim(plan, self._url)

        await blocking(partial(self._location.begin, number, plan))
        await update_archives(self._client, plan.topic_id, lambda archives: archives.announce(plan, self._url))
        published = await blocking(partial(self._location.manifest, number))
        manifest = published or await self._copy(plan, number, partial(progress, "offsets"))
        await self._verify(manifest, number, progress)
        await confirm()
        await self._check_log(job.parts, plan)
        if published is not None:
            return published
        await update_archives(self._client, plan.topic_id, claim)
        if (stored := await blocking(partial(self._publish, manifest, number))) != manifest:
            await self._verify(stored, number, progress)  # Another run of this command was faster.
        return stored

    def _publish(self, manifest: Manifest, number: int) -> Manifest:
        """Create the manifest, and return the one that is stored."""
        if self._location.manifest(number) is None:  # An erasure may have replaced a faster command's first cut.
            self._location.store_of(number).create(f"{CUTS}/{print_cut_name(ARCHIVE_CUT)}", encode_manifest(manifest))
        stored = self._location.manifest(number)
        if stored is None or stored.archive != manifest.archive:
            raise BackupConflictError(f"another writer has taken {self._url}", hint=NEW_LOCATION)
        return stored

    async def _verify(self, manifest: Manifest, number: int, progress: StepProgress) -> None:
        try:
            await blocking(
                partial(verify_archive, self._location.store_of(number), manifest, partial(progress, "bytes"))
            )
        except DamageError as error:
            if await blocking(partial(self._location.manifest, number)) is not None:
                raise  # Another command may have trimmed its records.
            raise DamageError(
                str(error), hint=f"Nothing was trimmed. {self._location.deletion_hint(number)}"
            ) from error

    async def _copy(self, plan: ArchivePlan, number: int, progress: Callable[[int, int], None]) -> Manifest:
        """Upload everything but the manifest."""
        store, deletion = self._location.store_of(number), self._location.deletion_hint(number)
        histories = await check_log(self._client, [plan], self._url, hint=deletion)
        existing = await blocking(partial(store.sizes, DATA))
        fixed = Uploader(store, writer=plan.writer, existing=existing)
        # The schemas and the settings can change between two attempts, so their objects get new names.
        varying = Uploader(store)
        topics = [_stored_topic(await self._client.describe_topic(plan.topic), len(plan.ranges))]
        entries, times, records, done = [], [], 0, 0
        total = sum(each.end_offset - each.start_offset for each in plan.ranges)
        for each in plan.ranges:
            name, offsets = TopicPartition(plan.topic, each.partition), range(each.start_offset, each.end_offset)
            history, table = histories[name], ArchiveTable(fixed, offsets)
            # The markers at the start of the range may have been trimmed.
            start = (
                max(offsets.start, history.start_offset) if history.complete_from <= offsets.start else offsets.start
            )
            reached = partial(_report, progress, done - offsets.start, total)
            try:
                await self._fetch(name, table, range(start, offsets.stop), reached)
            except OffsetOutOfRangeError as error:
                if (published := await blocking(partial(self._location.manifest, number))) is not None:
                    return published  # Another run of this command has finished the part, and trimmed its records.
                raise DataLossError(
                    f"cannot finish the archive at {self._url}, because a trim or the retention has deleted records "
                    f"of its range: {name} now starts at offset {error.oldest}",
                    hint=f"This command trimmed nothing. {deletion} If the topic has a retention, raise it first.",
                ) from error
            epochs = history.epochs if offsets or each.epoch is None else [EpochStart(each.epoch, offsets.start)]
            entries.append(await _describe(table, topics[0], name, epochs, varying, time_ms=plan.time_ms))
            times.append(replace(table.times, trimmed_ms=history.trimmed_timestamp))
            records += table.records
            done += len(offsets)
        if (schemas := await self._find_schemas()) is not None:
            name = TopicPartition(SCHEMAS_TOPIC, 0)
            history = (await self._client.describe_histories([name]))[name]
            offsets = range(history.start_offset, history.end_offset)
            await self._fetch(name, table := ArchiveTable(varying, offsets), offsets, lambda _: None)
            topics.append(_stored_topic(schemas, 1))
            entries.append(await _describe(table, topics[1], name, history.epochs, varying, time_ms=plan.time_ms))
        catalog = await blocking(partial(varying.add, encode_document(StoredCatalog(topics=(*topics,), settings={}))))
        await blocking(fixed.flush)
        await blocking(varying.flush)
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
            times=tuple(times),
        )

    async def _fetch(
        self, name: TopicPartition, table: ArchiveTable, offsets: range, reached: Callable[[int], None]
    ) -> None:
        """Upload a range of one partition. Each fetch runs beside the upload of the one before it."""
        adding = on_daemon_thread(lambda: None)
        if offsets:
            async for batches in self._client.consume_batches(name, Offset(offsets.start), Offset(offsets.stop)):
                await asyncio.wrap_future(adding)
                adding = on_daemon_thread(partial(table.add, batches))
                reached(min(offsets.stop, batches[-1][0].next_offset))
        await asyncio.wrap_future(adding)
        await blocking(table.seal)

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
    extent = await blocking(lambda: uploader.add(encode_document(table.describe(metadata, epochs, uploader))))
    return PartitionEntry(*name, extent, committing=())
