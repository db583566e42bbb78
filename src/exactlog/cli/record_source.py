"""The input of `exactlog produce`: its arguments, a file or standard input."""

import io
import os
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import PurePath
from typing import BinaryIO, Final

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.progress import Progress
from exactlog.client.ports import Client
from exactlog.client.retention_check import RetentionCheck
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.limits import RECORDS_PER_BATCH_MAX
from exactlog.core.topic_kinds import FORWARDED_ADVICE, TopicKind, TopicSampler, is_returned_action
from exactlog.inputs.options import argument_bytes
from exactlog.inputs.reader import InputOptions, InputReader, Item
from exactlog.inputs.records import ProducibleRecord, RecordOptions

_FORMAT_BY_SUFFIX: Final = {".json": "json", ".csv": "csv", ".tsv": "csv"}
_LIBRARY_WARNINGS: Final = {
    TopicKind.JOURNAL: "the input holds actions of event journals, which can have other outcomes at new offsets, so "
    f"events may be lost, repeated or purged; move journals with `exactlog journal copy`; {FORWARDED_ADVICE}",
    TopicKind.WAL: "the input holds records of a WAL region, whose snapshots name the old topic and its offsets, so "
    "the region may fail to open; write entries with exactlog.wal",
}
_LETTER_WARNING: Final = (
    "the input holds dead letters of this topic's event journals, which act on them again, so events may be repeated "
    f"or purged; handle such letters without sending them back; {FORWARDED_ADVICE}"
)


class ArgumentReader(InputReader):
    """Reads values from the command line. A plain value is one record, even if it has line breaks."""

    def __init__(self, values: Sequence[str], options: InputOptions, *, say: Callable[[str], None]) -> None:
        self._values = [argument_bytes(value) for value in values]
        super().__init__(io.BytesIO(b"\n".join(self._values)), options, say=say)

    async def chunks(self) -> AsyncIterator[list[Item]]:
        if self._options.format in {"lines", "raw"}:
            yield list(enumerate(self._values, start=1))
        else:
            async for items in super().chunks():
                yield items


def check_values(values: Sequence[str]) -> None:
    """Reject an argument that names an input, because the name would be written as a record."""
    for value in values:
        is_file = "." in value and os.path.isfile(value)  # noqa: PTH113  Path.is_file raises for a long value
        if is_file or value == "-":
            raise InvalidUsageError(
                f"{value!r} names a file, but an argument is a record's value",
                hint="Read the file with --file, or pipe this text into the command.",
            )


def note_unused_format(file: BinaryIO, say: Callable[[str], None]) -> None:
    """Report that a file is read as plain lines, if its name suggests another format."""
    name = str(getattr(file, "name", ""))
    if suggested := _FORMAT_BY_SUFFIX.get(PurePath(name).suffix.lower()):
        say(f"each line of {name} becomes one record; to parse the file, add --format {suggested}")


class RecordSource:
    """The records of one input, and the progress of writing them."""

    def __init__(
        self,
        reader: InputReader,
        options: RecordOptions,
        *,
        progress: Progress | None = None,
        say: Callable[[str], None] = lambda _: None,
        retention: RetentionCheck | None = None,
    ) -> None:
        self.options = options
        self.progress = progress or Progress("records")
        self._reader = reader
        self._say = say
        self._retention = retention
        self._partition_count = 1
        self._sampler = TopicSampler()
        self._has_returned_action = False

    async def chunks(self, client: Client, *, bytes_max: int | None = None) -> AsyncIterator[list[ProducibleRecord]]:
        """Yield the records in chunks as they arrive.

        Raises:
            InvalidUsageError: an item is not a valid record, or the input exceeds `bytes_max` or one batch's records.
            NotFoundError: a record names a partition that the topic lacks.
        """
        count = item_bytes = marker_count = 0
        async for items in self._reader.chunks():
            item_bytes += sum(len(item) for _, item in items)
            if bytes_max is not None and item_bytes > bytes_max:
                raise InvalidUsageError(f"the input exceeds {bytes_max} bytes, the limit for one atomic append")
            records = [found for number, item in items if (found := self.options.record_of(item, number=number))]
            if bytes_max is not None and count + len(records) > RECORDS_PER_BATCH_MAX:
                raise InvalidUsageError(
                    f"the input exceeds {RECORDS_PER_BATCH_MAX} records, the limit for one atomic append",
                    hint="Split the input, and append each part on its own.",
                )
            marker_count += len(items) - len(records)
            self._warn_of_library_records(records)
            may_create = bytes_max is None  # an atomic append must not create the topic
            if may_create and records and not count:
                await self._create_missing_topic(client)
            if may_create and self.options.partition is None:
                await self._check_partition(client, max((record.partition or 0 for record in records), default=0))
            if self._retention is not None and self.options.has_json_values:  # only JSON records have timestamps
                now_ms = time.time_ns() // 1_000_000
                self._retention.note(self.options.topic, (each.record for each in records), now_ms=now_ms)
            yield records
            count += len(records)
            self.progress.update(count, done=self._reader.bytes_read)
        self.progress.clear()
        if marker_count:
            self._say(f"skipped {marker_count} transaction marker(s), which only a broker can write")

    def _warn_of_library_records(self, records: Sequence[ProducibleRecord]) -> None:
        if self._has_returned_action:
            return
        topic = self.options.topic
        # A sample could miss a letter, because a dead-letter topic mixes the letters of many topics.
        if any(is_returned_action(topic, each.record) for each in records if each.record.headers):
            self._has_returned_action = True
            self._say(_LETTER_WARNING)
        elif (kind := self._sampler.sample(topic, (each.record for each in records))) is not None:
            self._say(_LIBRARY_WARNINGS[kind])

    async def _create_missing_topic(self, client: Client) -> None:
        """Let the broker create the topic, and say so, because its name may be mistyped."""
        topic = self.options.topic
        try:
            await client.describe_topic(topic, configs="none")
        except NotFoundError:
            self._partition_count = await client.partition_count(topic)
            self._say(f"created topic {topic} with {self._partition_count} partition(s)")
        except KafkaError as error:
            if error.kafka_error is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:  # the write names the right that it needs
                raise

    async def _check_partition(self, client: Client, partition: int) -> None:
        if partition >= self._partition_count:
            self._partition_count = await client.partition_count(self.options.topic)
        if partition >= self._partition_count:
            raise NotFoundError(
                f"the input names partition {partition}, but topic {self.options.topic} has only "
                f"{self._partition_count} partition(s)",
                kafka_error=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
                hint="Add partitions with `exactlog topic alter -p`, or partition by key with --ignore-partitions.",
            )
