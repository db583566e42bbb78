"""Finds dead letters, tells which are finished, and resends a corrected one together with its mark.

The mark is part of the group's redrive progress, and commits under the redrive's transactional id. So a correction and
a redrive fence each other, and only one of them sends a letter's job. The broker reads and writes the progress in its
own name, because the permissions to read the letter and to write its job are enough for a correction.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final, Literal

from exactlog.broker.handling.turns import in_turns
from exactlog.broker.services import allows_format
from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.idle_groups import NAMED_GROUPS_MAX
from exactlog.client.redrive_plan import other_readers, progress_in, redrive_command, report_idle_readers
from exactlog.core.codec.compression import Compression
from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.group.share.dead_letter_format import GROUP_HEADER, DeadLetter
from exactlog.core.group.share.redrive_progress_format import encode_redrive_progress
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.errors import ExactlogError, FencedError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.http.caller import Caller
from exactlog.http.exchange import Exchange
from exactlog.http.operations.appends import writable_topic
from exactlog.http.operations.browsing import browse
from exactlog.http.operations.group_positions import group_positions
from exactlog.http.operations.letter_index import dead_letter_in
from exactlog.http.operations.log_scan import DATA_STATES, Found, scan
from exactlog.http.operations.selection import Selection
from exactlog.http.operations.topics import partitions_of
from exactlog.http.operations.transaction_runner import require_transactions, timeout_of
from exactlog.http.problems import ProblemError, invalid
from exactlog.storage.partition.partition_log import PartitionLog

_SAMPLED_PARTITIONS: Final = 3
_GROUP_ID_CHARACTERS_MAX: Final = 8_000  # a request holds 32,767 bytes of it, and a header can be longer

type LetterState = Literal["resent", "redriven", "progress unknown"]


async def letter_states(
    caller: Caller, topic: Topic, found: Iterable[tuple[int, Found]]
) -> dict[tuple[int, int], LetterState]:
    """Return the states of the letters among these records, by partition and offset. A pending letter has none."""
    by_group: defaultdict[str, dict[tuple[int, int], TopicPartition]] = defaultdict(dict)
    for partition, each in found:
        letter = dead_letter_in(topic, each)
        if letter is not None and each.state == "committed" and len(letter.group_id) <= _GROUP_ID_CHARACTERS_MAX:
            by_group[letter.group_id][partition, each.record.offset] = letter.source
    states: dict[tuple[int, int], LetterState] = {}
    for group_id, sources in by_group.items():
        try:
            committed = await (await caller.as_broker().client()).list_committed_offsets(group_id + REDRIVE_SUFFIX)
            for (partition, offset), source in sources.items():
                progress = progress_in(committed, TopicPartition(topic.name, partition))
                if not progress.is_pending(source, offset):
                    states[partition, offset] = "resent" if offset in progress.resent else "redriven"
        except ExactlogError:  # the records must still be shown, and a resend reports the error
            states.update(dict.fromkeys(sources, "progress unknown"))
    return states


async def resend_corrected(
    caller: Caller, letter: DeadLetter, job: NewRecord, *, at: TopicPartition, offset: int, partition: int, again: bool
) -> int | None:
    """Write the job of the letter at `offset` of `at`, and return its offset. A finished letter needs `again`."""
    writable_topic(caller, letter.source.topic, partition)
    require_transactions(caller)
    if not allows_format(caller.services.cluster, ClusterFormat.RELEASE_2_0):
        hint = "Upgrade all members, and then run `exactlog cluster upgrade`."
        raise invalid("an older member could not read that the letter was resent, so nothing was written", hint)
    progress_id = letter.group_id + REDRIVE_SUFFIX
    try:
        async with (
            caller.as_broker().changing() as client,
            client.transactional_producer(progress_id, timeout_ms=timeout_of(caller)) as producer,
        ):
            await producer.init()  # before the progress is read, because this ends a redrive's transaction
            committed = await client.list_committed_offsets(progress_id, is_stable=True, partitions=[at])
            progress = progress_in(committed, at)
            if progress.is_pending(letter.source, offset):
                progress.resent.add(offset)
            elif not again:
                detail = "the letter was resent after you opened this form, so nothing was written"
                raise ProblemError(409, "letter-resent", detail, hint="To run its job twice, submit the form again.")
            metadata = encode_redrive_progress(progress)
            if len(metadata) > caller.services.config.offset_metadata_max_bytes:
                hint = f"`{redrive_command(letter.group_id, at.topic)}` resends the other letters and clears the list."
                raise invalid(f"the list of corrected letters in {at} is full, so nothing was written", hint)
            async with producer.transaction():
                await producer.send_offsets(progress_id, {at: Offset(progress.offset)}, metadata=metadata)
                (written,) = await producer.produce(
                    letter.source.topic, [job], partition=partition, compression=Compression.GZIP
                )
    except FencedError as error:
        detail = "a redrive or another correction started at the same time, so nothing was written"
        raise ProblemError(409, "fenced", detail, hint="Submit the form again.") from error
    return written.offset


async def name_readers(
    caller: Caller, group_id: str | None, sources: Collection[TopicPartition], notes: list[str]
) -> list[str]:
    """Return the first groups other than `group_id` that read the sources, and add notes on the rest."""
    known = {each.group: each.offsets for each in await group_positions(caller) if each.member_count == 0}
    readers = await other_readers(await caller.client(), group_id, sources, notes.append, known=known)
    report_idle_readers(readers, notes.append)
    if len(readers) > NAMED_GROUPS_MAX:
        notes.append(f"{len(readers) - NAMED_GROUPS_MAX:,} more groups would also read the resent records")
    return [each.group_id for each in readers][:NAMED_GROUPS_MAX]


def letter_filter(group_id: str) -> str:
    """Return the header filter that finds a group's dead letters."""
    return f"{GROUP_HEADER}={group_id}"


async def find_letter_topics(exchange: Exchange, group_id: str) -> tuple[list[str], list[str]]:
    """Return the topics that may have letters of a Processor's group, and why any others could not be searched.

    Only the Processor knows its dead-letter topic. So this searches each topic that starts with a Processor's letter.
    """
    caller = exchange.caller
    names, errors = [], []
    async for topic in in_turns(sorted(caller.services.topics.topics(), key=lambda each: each.name), 1):
        if topic.is_internal or not caller.allows(Operation.READ, ResourceType.TOPIC, topic.name):
            continue
        try:
            logs = [await caller.log(*each, Operation.READ) for each in partitions_of(topic)]
            oldest = islice(filter(None, map(_oldest_record, logs)), _SAMPLED_PARTITIONS)
            if any((letter := dead_letter_in(topic, each)) and letter.is_from_processor for each in oldest):
                selection = Selection(header=letter_filter(group_id))
                page = await browse(caller, exchange.server.pacer, topic.name, selection, limit=1)
                if page.found or page.is_cut_short:
                    names.append(topic.name)
        except (ExactlogError, OSError) as error:
            errors.append(f"topic {topic.name} was not searched: {error}")
    return names, errors


def _oldest_record(log: PartitionLog) -> Found | None:
    """Return the first record in any state, because a letter of an aborted transaction identifies its topic too."""
    if log.log_start_offset >= log.high_watermark:
        return None
    found, _ = scan(log, log.log_start_offset, log.high_watermark, states=DATA_STATES, limit=1)
    return next(iter(found), None)
