"""Lets a group that starts again skip the retries and the failed records of its earlier life.

A retry topic keeps its finished copies. A group that was deleted reads its input again, so it would handle each record
that once failed several times: as the original, and as each copy. A group *starts again* if it has no processor's
offset and no position in its database. It then begins at the end of its retry topics.

That end cannot be chosen when a partition is assigned. By then another worker may have written a retry of the new life,
or have committed an offset that makes the group look old. So the first worker commits the ends of all retry partitions
before it joins. Two facts keep a second worker from skipping a retry of the new life:

- A retry commits together with a processor's offset. The ends are read before the last check for such an offset.
- The broker rejects this commit while the group has a member, whose first transaction could still be open.

A database also stores the ends, with that of the dead-letter topic, before its first position. So every backup that can
be refilled shows which copies and letters belong to the earlier life. See `earlier_letters` for the records of
those letters.
"""

import logging
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Final

from confluent_kafka import KafkaException, TopicPartition

from exactlog.client.redrive_plan import redrive_command
from exactlog.core.group.share.dead_letter_format import decode_dead_letter
from exactlog.core.log.positions import PartitionHistory, ReadPosition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.delays.retry_topics import is_compacted
from exactlog.eos.processing.earlier_letters import EarlierLetters, checksum_of
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions.stable_offsets import has_processor_offset
from exactlog.eos.processing.processor_format import GroupOffset, encode_metadata
from exactlog.eos.processing.records import Record, headers_of
from exactlog.eos.processing.refill.reader import RangeReader
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import DatabaseOutageError

if TYPE_CHECKING:
    from exactlog.eos.processing.sql.progress import SqlProgress

_logger = logging.getLogger("exactlog.eos")

_WAIT: Final = "earlier-retries"
_PAUSE_S: Final = 1.0
_HAS_MEMBERS: Final = frozenset(
    {"UNKNOWN_MEMBER_ID", "ILLEGAL_GENERATION", "REBALANCE_IN_PROGRESS", "STALE_MEMBER_EPOCH"}
)


def skip_earlier_retries(job: ProcessorJob, admin: TopicAdmin, sql: "SqlProgress | None", cluster_id: str) -> None:
    """Store the start of a group that starts again. Return when the worker may join, or after a stop."""
    while not job.is_stopping:
        try:
            _store_start(job, admin, sql, cluster_id)
            if sql is not None:
                sql.read_all(takes_turn=False)  # loads the earlier letters, whichever worker has stored them
            break
        except DatabaseOutageError as outage:
            job.waits.begin(_WAIT, str(outage))
        except KafkaException as error:
            if error.args[0].name() not in _HAS_MEMBERS:
                raise
            job.waits.begin(_WAIT, "the group's other members to commit or to leave, before it skips old retries")
        job.pause(_PAUSE_S)
    job.waits.end(_WAIT)


def _store_start(job: ProcessorJob, admin: TopicAdmin, sql: "SqlProgress | None", cluster_id: str) -> None:
    group, letter_topic = job.options.group, None if sql is None else job.options.dead_letter_topic
    topics = job.retry_topics if letter_topic is None else [*job.retry_topics, letter_topic]
    if not topics or has_processor_offset(offsets := admin.group_offsets(group)):
        return
    ends = admin.high_watermarks([each for each in topics if admin.is_visible(each)])
    if not (used := [each for each, end in ends.items() if end]):
        return
    histories = admin.ranges(used)
    # An offset that an operator has set in a retry topic says which retries still wait.
    chosen = {(each.topic, each.partition): each.offset for each in offsets if each.offset >= 0}
    skipped = {
        each: range(at.start_offset, at.end_offset)
        for each, at in histories.items()
        if each[0] in job.retry_topics and each not in chosen
    }
    starts = {each: at.begin(chosen.get(each, at.end_offset)) for each, at in histories.items()}
    if sql is not None:
        letters = _find_letters(job, admin, {each: at for each, at in histories.items() if each[0] == letter_topic})
        if job.is_stopping or not sql.save_start(starts, letters):
            return
        if letters:
            _logger.warning(
                "Group %s starts again, and skips %d records that became dead letters in its earlier life. It handles "
                "their redriven copies instead. If some were not redriven yet, run `%s`.",
                *(group, len(letters), redrive_command(group, str(letter_topic))),
            )
    if not skipped:
        return
    count = _count_records(job, skipped)
    if job.is_stopping or has_processor_offset(admin.group_offsets(group)):
        return
    admin.commit(group, [_as_offset(each, starts[each], cluster_id) for each in skipped])
    if count:
        _logger.warning(
            "Group %s starts again, and skips %d retries of its earlier life in %s, including any that still waited.",
            *(group, count, ", ".join(sorted({topic for topic, _ in skipped}))),
        )


def _count_records(job: ProcessorJob, ranges: Mapping[PartitionKey, range]) -> int:
    """Count the committed records. This also waits for the open transactions that could add a processor's offset."""
    job.waits.begin(_WAIT, "the count of the group's old retries", is_logged=False)
    return sum(1 for _ in _read(job, ranges))


def _find_letters(
    job: ProcessorJob, admin: TopicAdmin, histories: Mapping[PartitionKey, PartitionHistory]
) -> EarlierLetters:
    """Return the records of the group's letters. A compacted topic gets no redriven copy, so it is left out."""
    job.waits.begin(_WAIT, "the list of the group's old dead letters", is_logged=False)
    letters: EarlierLetters = {}
    try:
        for record in _read(job, {each: range(at.start_offset, at.end_offset) for each, at in histories.items()}):
            letter = decode_dead_letter(NewRecord(None, None, tuple(headers_of(record) or ())))
            if letter is not None and letter.group_id == job.options.group:
                letters[*letter.source, letter.offset] = checksum_of(record)
    except KafkaException as error:
        if error.args[0].name() != "TOPIC_AUTHORIZATION_FAILED":
            raise
        _logger.warning(  # a new group that shares the topic needs only the permission to write to it
            "Group %s may not read %s, so it cannot look for letters of an earlier life. If this run rebuilds a "
            "database, a redriven record gets its rows twice. In that case, allow the read, and rebuild again.",
            *(job.options.group, job.options.dead_letter_topic),
        )
    configs = admin.readable_configs({topic for topic, _, _ in letters}) if letters else {}
    return {each: checksum for each, checksum in letters.items() if not is_compacted(configs.get(each[0], {}))}


def _read(job: ProcessorJob, ranges: Mapping[PartitionKey, range]) -> Iterator[Record]:
    if any(ranges.values()):
        with closing(RangeReader(job, ranges, job.options.delays.due_ms)) as reader:
            while reader.unfinished and not job.is_stopping:
                yield from reader.read()


def _as_offset(partition: PartitionKey, position: ReadPosition, cluster_id: str) -> TopicPartition:
    return TopicPartition(*partition, position.offset, encode_metadata(GroupOffset(position), cluster_id=cluster_id))
