"""Sends the jobs in a share group's dead-letter topic back to their partitions, for the command line and the console.

The progress is a consumer group's offsets in the dead-letter topic. They commit in the same transaction as the resent
jobs, so a repeated run continues after them. The transactional id is fixed, so a second run fences the first.
"""

import shlex
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from msgspec import Struct

from exactlog.client.offset_reset import offsets_of
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.client.transactions import OPEN_STATES, PREPARE_COMMIT, TransactionalProducer
from exactlog.core.codec.compression import Compression
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY
from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.group.share.dead_letter_format import DeadLetter, copy_of, decode_dead_letter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record

JOBS_PER_TRANSACTION_MAX = 100
"""It also bounds the jobs that a read_uncommitted group gets twice after an interrupted run."""
_UNCOMMITTED_STATES: Final = (OPEN_STATES - {PREPARE_COMMIT}) | {"CompleteAbort"}
_PROGRESS_DENIALS: Final = (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
_COMMITTED: Final = IsolationLevel.READ_COMMITTED


class RedrivePlan(Struct, frozen=True, kw_only=True):
    """What a redrive covers. The ends are fixed in advance, so a job that fails again waits for the next redrive.

    Attributes:
        topic: the dead-letter topic.
        sources: the partitions that the group reads. A letter is only a record, so it may not name any other.
        reads_aborted: whether the workers also get the jobs of aborted transactions.
    """

    group_id: str
    topic: str
    ends: Mapping[TopicPartition, Offset]
    sources: frozenset[TopicPartition]
    reads_aborted: bool


class RedriveCounts(Struct):
    """The jobs that were resent, that no longer exist, and that belong to a topic which the group does not read."""

    resent: int = 0
    expired: int = 0
    skipped: int = 0


async def plan_redrive(client: Client, group_id: str) -> RedrivePlan:
    """Find a group's dead-letter topic and its current end.

    Raises:
        NotFoundError: the group or that topic does not exist.
        ConfigError: it is not a share group, or has no dead-letter topic.
    """
    offsets = (await client.describe_group(group_id)).share_offsets
    if offsets is None:
        raise ConfigError(f"{group_id} is a consumer group, and only share groups have dead letters")
    settings = await client.describe_group_configs(group_id)
    topic = settings.get(DEAD_LETTER_TOPIC_KEY)
    if not topic:
        hint = f"Set {DEAD_LETTER_TOPIC_KEY} with `exactlog group config`. The broker's log names earlier failures."
        raise ConfigError(f"share group {group_id} has no dead-letter topic", hint=hint)
    described = await client.describe_topic(topic, configs="none")
    partitions = [TopicPartition(topic, each.partition) for each in described.partitions]
    ends = await _offsets_at(client, partitions, LATEST, _COMMITTED)
    reads_aborted = settings.get("share.isolation.level") != "read_committed"
    return RedrivePlan(
        group_id=group_id, topic=topic, ends=ends, sources=frozenset(offsets), reads_aborted=reads_aborted
    )


async def other_readers(client: Client, plan: RedrivePlan) -> list[str]:
    """Return the other groups that read one of the group's topics, as far as the user may see them."""
    topics = {each.topic for each in plan.sources}
    readers = []
    for listing in await client.list_groups():
        if listing.group_id == plan.group_id:
            continue
        try:
            group = await client.describe_group(listing.group_id)
            partitions = list(await offsets_of(client, group))
        except NotFoundError:
            continue  # it was deleted after the listing
        except KafkaError as error:
            if error.kafka_error in (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.TOPIC_AUTHORIZATION_FAILED):
                continue
            raise
        partitions += [each for member in group.members for each in member.assigned or ()]
        if any(each.topic in topics for each in partitions):
            readers.append(group.group_id)
    return readers


class Redrive:
    """One run. `report` gets a sentence for each job that cannot be resent, and one if jobs may run twice.

    Attributes:
        counts: the totals of the transactions that are known to be committed, also after an error.
    """

    def __init__(self, client: Client, plan: RedrivePlan, report: Callable[[str], None]) -> None:
        self.counts = RedriveCounts()
        self._client = client
        self._plan = plan
        self._report = report
        self._progress_id = plan.group_id + REDRIVE_SUFFIX

    async def preview(self) -> None:
        """Count and report, and write nothing."""
        with self._explaining_denials():
            await self._report_interruption()
            await self._run(None)

    async def apply(self) -> None:
        """Resend the jobs."""
        with self._explaining_denials():
            await self._report_interruption()
            async with self._client.transactional_producer(self._progress_id) as producer:
                await producer.init()  # before the progress is read, because this ends an earlier run's transaction
                await self._run(producer)

    @contextmanager
    def _explaining_denials(self) -> Iterator[None]:
        """Name both rights that the progress needs. The broker would ask for them one at a time."""
        try:
            yield
        except KafkaError as error:
            if error.kafka_error in _PROGRESS_DENIALS:
                name = shlex.quote(self._progress_id)
                error.hint = (
                    "An administrator can allow redrives with `exactlog acl add --principal User:NAME --operation read "
                    f"--operation write --group {name} --transactional-id {name}`."
                )
            raise

    async def _report_interruption(self) -> None:
        """Report an earlier run's uncommitted transaction. The coordinator knows it even if that run was killed."""
        if not self._plan.reads_aborted:
            return
        try:
            last = (await self._client.describe_transactions([self._progress_id])).get(self._progress_id)
        except KafkaError as error:
            if error.kafka_error is ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED:
                return  # this user can only preview
            raise
        if last is not None and last.state in _UNCOMMITTED_STATES:
            self._report(
                f"an earlier redrive did not finish, so the workers may get up to {JOBS_PER_TRANSACTION_MAX} of its "
                "jobs twice; the group setting share.isolation.level=read_committed prevents that in future"
            )

    async def _run(self, producer: TransactionalProducer | None) -> None:
        starts = await self._starts(is_stable=producer is not None)
        async for partition, records in self._client.consume_lists(starts, ends=self._plan.ends, isolation=_COMMITTED):
            for letters, next_offset in _transactions(records, self._plan.group_id):
                await self._resend(letters, {partition: next_offset}, producer)

    async def _starts(self, *, is_stable: bool) -> dict[TopicPartition, Offset]:
        progress = await self._client.list_committed_offsets(self._progress_id, is_stable=is_stable)
        starts = await _offsets_at(self._client, self._plan.ends, EARLIEST)
        for partition, log_start in starts.items():
            position = progress[partition].offset if partition in progress else Offset(0)
            if position < log_start:
                self._report(f"offsets {position} to {log_start - 1} of {partition} have expired without a redrive")
            starts[partition] = max(position, log_start)
        return starts

    async def _resend(
        self,
        letters: Sequence[DeadLetter],
        progress: Mapping[TopicPartition, Offset],
        producer: TransactionalProducer | None,
    ) -> None:
        by_source: defaultdict[TopicPartition, list[DeadLetter]] = defaultdict(list)
        skipped = 0
        for letter in letters:
            if letter.source in self._plan.sources:
                by_source[letter.source].append(letter)
            else:
                await self._skip(letter)
                skipped += 1
        jobs = {source: await self._jobs_of(source, own) for source, own in by_source.items()}
        if producer is not None:
            async with producer.transaction():
                await producer.send_offsets(self._progress_id, progress)  # first, so that a denial sends no job
                for (topic, index), records in jobs.items():
                    if records:  # a large job may fit its topic only if it is compressed
                        await producer.produce(topic, records, partition=index, compression=Compression.GZIP)
        resent = sum(map(len, jobs.values()))
        self.counts.resent += resent
        self.counts.skipped += skipped
        self.counts.expired += len(letters) - resent - skipped

    async def _skip(self, letter: DeadLetter) -> None:
        if reason_name_is_invalid(letter.source.topic) is None:
            with suppress(NotFoundError):  # this fails if the topic is only hidden from the user
                await self._client.describe_topic(letter.source.topic, configs="none")
        self._report(f"the job at offset {letter.offset} of {letter.source} is skipped: the group does not read there")

    async def _jobs_of(self, source: TopicPartition, letters: Sequence[DeadLetter]) -> list[NewRecord]:
        topic_id = (await self._client.describe_topic(source.topic, configs="none")).topic_id
        originals = await self._read(source, {letter.offset for letter in letters if letter.copy is None})
        jobs = []
        for letter in letters:
            job = letter.copy or originals.get(letter.offset)
            if letter.copy is None and not letter.may_be_from(topic_id):
                self._report(
                    f"the job at offset {letter.offset} of {source} has expired: its letter has no copy, and the "
                    "topic has since been recreated or moved"
                )
            elif job is None:
                self._report(f"the job at offset {letter.offset} of {source} has expired, and its letter has no copy")
            else:
                jobs.append(job)
        return jobs

    async def _read(self, source: TopicPartition, offsets: Collection[int]) -> dict[int, NewRecord]:
        """Return the records that still exist at these offsets."""
        if not offsets:
            return {}
        start = (await _offsets_at(self._client, [source], EARLIEST))[source]
        end = (await _offsets_at(self._client, [source], LATEST))[source]
        present = sorted(offset for offset in offsets if start <= offset < end)
        return {each.record.offset: copy_of(each.record) async for each in self._client.consume_at(source, present)}


def _transactions(records: Sequence[Record], group_id: str) -> Iterator[tuple[list[DeadLetter], Offset]]:
    """Divide a group's letters into transactions, each with the offset at which the next begins.

    A transaction has one topic. If a topic rejects the user, no other topic then gets aborted jobs in each attempt.
    """
    letters: list[DeadLetter] = []
    for record in records:
        letter = decode_dead_letter(record)
        if letter is None or letter.group_id != group_id:
            continue
        if letters and (len(letters) >= JOBS_PER_TRANSACTION_MAX or letter.source.topic != letters[0].source.topic):
            yield letters, record.offset
            letters = []
        letters.append(letter)
    yield letters, Offset(records[-1].offset + 1)


async def _offsets_at(
    client: Client,
    partitions: Collection[TopicPartition],
    time: TimestampMs,
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
) -> dict[TopicPartition, Offset]:
    listed = await client.list_offsets(dict.fromkeys(partitions, time), isolation=isolation)
    return {partition: each.offset or Offset(0) for partition, each in listed.items()}
