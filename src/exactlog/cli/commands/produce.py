"""`exactlog produce`: write records from standard input or a file."""

from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import groupby
from typing import BinaryIO, Final, assert_never

import click
from msgspec import Struct

from exactlog.cli.client import run_with_client
from exactlog.cli.errors import InvalidUsageError, PartlyDoneError, PayloadDiffersError, VersionConflictError
from exactlog.cli.formats.line_source import read_line_chunks
from exactlog.cli.formats.output import Row, RowPrinter, flush_output
from exactlog.cli.formats.records import ProducibleRecord, parse_record
from exactlog.cli.settings import Command, Settings, split_assignment
from exactlog.client.ports import Client
from exactlog.client.produced import ProducedRecord
from exactlog.client.transactions import TransactionalProducer, TransactionPart
from exactlog.core.codec.compression import Compression
from exactlog.core.deltalog.append_conditions import Committed, Conflicted, PayloadDiffers, Unavailable
from exactlog.core.model.errors import ExactlogError, UnavailableError
from exactlog.core.model.limits import FRAME_BYTES_MAX
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Headers

_HEADING: Final = f"{'PARTITION':>9}  {'FIRST OFFSET':>12}  {'LAST OFFSET':>12}  {'RECORDS':>9}"
_APPEND_HEADING: Final = f"{_HEADING}  {'DELTA VERSION':>13}"
_TRANSACTION_HEADING: Final = f"{_HEADING}  {'OUTCOME':<9}"
_CODECS: Final = tuple(codec.name.lower() for codec in Compression)


class RecordOptions(Struct, frozen=True):
    """The options that turn input lines into records and route them.

    Attributes:
        partition: overrides the partition of every line. None lets the line or its key decide.
        key: the key of every record.
        headers: the headers of every record.
        is_json: whether a line is a JSON record instead of a plain value.
    """

    topic: str
    partition: int | None
    key: bytes | None
    headers: Headers
    compression: Compression
    is_json: bool

    def record_of(self, line: bytes, *, number: int) -> ProducibleRecord:
        """Convert one input line to a record."""
        if self.is_json:
            return parse_record(line, number=number)
        return ProducibleRecord(NewRecord(value=line, key=self.key, headers=self.headers), None)


class TransactionOptions(Struct, frozen=True, kw_only=True):
    """The options that split the input into Kafka transactions.

    Attributes:
        batch: records per transaction. None puts all records in one transaction.
        abort_after: once this many records are written in total, abort the open transaction and stop.
    """

    transactional_id: str
    batch: int | None
    abort_after: int | None

    def remaining(self, *, in_transaction: int, in_all: int) -> int | None:
        """Return how many more records fit in the open transaction, or None if there is no limit."""
        limits = ((self.batch, in_transaction), (self.abort_after, in_all))
        return min((limit - count for limit, count in limits if limit is not None), default=None)


class ConditionOptions(Struct, frozen=True, kw_only=True):
    """The expected version and the idempotency key of a conditional append. Each is optional."""

    expected_version: int | None
    txn_id: str | None


@click.command(cls=Command)
@click.argument("topic")
@click.option("-p", "--partition", type=click.IntRange(0), help="Partition to write to. Default: chosen by key.")
@click.option("-k", "--key", help="Key for every record.")
@click.option(
    "-H", "--header", "headers", metavar="NAME=VALUE", multiple=True, help="Header for every record; repeatable."
)
@click.option("-z", "--compression", type=click.Choice(_CODECS), default="none", help="Compression codec.")
@click.option("--json", "is_json", is_flag=True, help="Parse each line as a JSON record, as printed by consume.")
@click.option("--file", type=click.File("rb"), default="-", help="File to read. Default: standard input.")
@click.option(
    "--expect-version",
    type=click.IntRange(0),
    help="Append all lines atomically, only if this is the partition's latest delta version.",
)
@click.option(
    "--txn-id",
    metavar="KEY",
    help="Idempotency key: append all lines atomically, and only once for this key. Unrelated to --txn.",
)
@click.option(
    "--txn", "transactional_id", metavar="ID", help="Write in a Kafka transaction with this transactional id."
)
@click.option("--batch", type=click.IntRange(1), metavar="N", help="With --txn: commit after every N lines.")
@click.option(
    "--abort-after",
    type=click.IntRange(1),
    metavar="N",
    help="With --txn: abort the open transaction and stop after N lines in total.",
)
@click.pass_obj
def produce(
    settings: Settings,
    /,
    *,
    topic: str,
    partition: int | None,
    key: str | None,
    headers: tuple[str, ...],
    compression: str,
    is_json: bool,
    file: BinaryIO,
    expect_version: int | None,
    txn_id: str | None,
    transactional_id: str | None,
    batch: int | None,
    abort_after: int | None,
) -> None:
    """Write one record to TOPIC for each input line, and print the acknowledged offset ranges.

    With --expect-version or --txn-id, all lines are appended atomically to one partition, as one delta version. With
    --txn, they are written in a Kafka transaction, which can span partitions.
    """
    if is_json and (key is not None or headers):
        raise InvalidUsageError(
            "--key and --header cannot be used with --json", hint="Put the key and headers in each JSON line."
        )
    options = RecordOptions(
        topic=topic,
        partition=partition,
        key=None if key is None else key.encode(),
        headers=tuple((name, value.encode()) for name, value in map(split_assignment, headers)),
        compression=Compression[compression.upper()],
        is_json=is_json,
    )
    output = settings.output_of_records()
    transactions = _transactions(transactional_id, batch, abort_after)
    if transactions is not None:
        if expect_version is not None or txn_id is not None:
            raise InvalidUsageError("--txn cannot be used with --expect-version or --txn-id")
        with RowPrinter(output, heading=_TRANSACTION_HEADING, line_of=_transaction_line_of) as printer:
            run_with_client(
                settings, lambda client: produce_in_transactions(client, options, transactions, file, printer)
            )
        return
    if expect_version is not None or txn_id is not None:
        conditions = ConditionOptions(expected_version=expect_version, txn_id=txn_id)
        row = run_with_client(settings, lambda client: append_lines(client, options, conditions, file))
        with RowPrinter(output, heading=_APPEND_HEADING, line_of=_append_line_of) as printer:
            printer.write(row)
        return
    with RowPrinter(output, heading=_HEADING, line_of=_line_of) as printer:
        run_with_client(settings, lambda client: produce_lines(client, options, file, printer))


async def produce_lines(client: Client, options: RecordOptions, source: BinaryIO, printer: RowPrinter) -> None:
    """Write a record for each line of `source`, and print a row for each acknowledged offset range.

    Raises:
        PartlyDoneError: an error occurred after some records were acknowledged.
    """
    acknowledged_count = 0
    try:
        async for records in read_records(options, source):
            for partition, run in groupby(records, key=lambda record: _first_of(options.partition, record.partition)):
                batch = [record.record for record in run]
                produced = await client.produce(
                    options.topic, batch, partition=partition, compression=options.compression
                )
                acknowledged_count += len(produced)
                for row in acknowledged_rows(options.topic, produced):
                    printer.write(row)
                flush_output()
    except ExactlogError as error:
        if not acknowledged_count:
            raise
        raise PartlyDoneError(f"failed after {acknowledged_count} records were written: {error}", error) from error


class TransactionalLines:
    """Writes records in transactions, and prints a transaction's offset ranges when it ends.

    Attributes:
        committed_count: the number of records known to be committed.
    """

    def __init__(
        self,
        producer: TransactionalProducer,
        options: RecordOptions,
        transactions: TransactionOptions,
        printer: RowPrinter,
    ) -> None:
        self.committed_count = 0
        self._producer = producer
        self._manner = options
        self._transactions = transactions
        self._printer = printer
        self._written: list[ProducedRecord] = []

    async def write(self, records: Sequence[ProducibleRecord]) -> bool:
        """Write records. Return False if `--abort-after` aborted the transaction and the caller must stop."""
        while records:
            if not self._written:
                await self._producer.begin()
            count = len(self._written)
            remaining = self._transactions.remaining(in_transaction=count, in_all=self.committed_count + count)
            chunk, records = records[:remaining], records[remaining:] if remaining is not None else ()
            self._written += await _produce_runs(self._producer, self._manner, chunk)
            if self.committed_count + len(self._written) == self._transactions.abort_after:
                await self._end(is_commit=False)
                return False
            if len(self._written) == self._transactions.batch:
                await self._end(is_commit=True)
        return True

    async def finish(self) -> None:
        """Commit the last transaction, if one is open."""
        if self._written:
            await self._end(is_commit=True)

    async def _end(self, *, is_commit: bool) -> None:
        await (self._producer.commit() if is_commit else self._producer.abort())
        self.committed_count += len(self._written) * is_commit
        for row in acknowledged_rows(self._manner.topic, self._written):
            self._printer.write({**row, "outcome": "committed" if is_commit else "aborted"})
        flush_output()
        self._written = []


async def produce_in_transactions(
    client: Client, options: RecordOptions, transactions: TransactionOptions, source: BinaryIO, printer: RowPrinter
) -> None:
    """Write a record for each line of `source` in transactions. An interrupt aborts the open transaction.

    Raises:
        PartlyDoneError: an error occurred after some transactions were committed.
    """
    async with client.transactional_producer(transactions.transactional_id) as producer:
        lines = TransactionalLines(producer, options, transactions, printer)
        try:
            async for records in read_records(options, source):
                if not await lines.write(records):
                    return
            await lines.finish()
        except ExactlogError as error:
            if not lines.committed_count:
                raise
            raise PartlyDoneError(
                f"failed after {lines.committed_count} records were committed: {error}", error
            ) from error


async def _produce_runs(
    producer: TransactionPart, options: RecordOptions, records: Sequence[ProducibleRecord]
) -> list[ProducedRecord]:
    """Write records in the open transaction, with one call for each run of records for the same partition."""
    produced: list[ProducedRecord] = []
    for partition, run in groupby(records, key=lambda record: _first_of(options.partition, record.partition)):
        batch = [record.record for record in run]
        produced += await producer.produce(options.topic, batch, partition=partition, compression=options.compression)
    return produced


async def append_lines(client: Client, options: RecordOptions, conditions: ConditionOptions, source: BinaryIO) -> Row:
    """Append all lines of `source` as one delta version, and return their offset range.

    Raises:
        VersionConflictError: the partition is not at the expected version.
        PayloadDiffersError: the idempotency key was already used with different lines.
        InvalidUsageError: the input is empty or too large, or the partition is ambiguous.
    """
    records: list[ProducibleRecord] = []
    async for chunk in read_records(options, source, bytes_max=FRAME_BYTES_MAX):
        records += chunk
    if not records:
        raise InvalidUsageError("the input is empty, so there is nothing to append")
    partition = await choose_partition(client, options, records)
    result = await client.append(
        options.topic,
        partition,
        [record.record for record in records],
        expected_version=conditions.expected_version,
        txn_id=conditions.txn_id,
        compression=options.compression,
    )
    match result:
        case Committed(version=version, offset_start=first, offset_end=last):
            row = _range_row(options.topic, partition, first=first, last=last, count=last - first + 1)
            return {**row, "delta_version": version}
        case Conflicted(expected=expected, actual=actual):
            raise VersionConflictError(
                f"{options.topic}-{partition} is at version {actual}, not {expected}: nothing was appended",
                hint=f"Read the newer records, then retry with --expect-version {actual} if the append is still valid.",
            )
        case PayloadDiffers(message=message):
            raise PayloadDiffersError(
                f"nothing was appended: {message}",
                hint="Retry with the original lines, or use a new --txn-id for different lines.",
            )
        case Unavailable(reason=reason):
            raise UnavailableError(reason)
        case unreachable:
            assert_never(unreachable)


async def choose_partition(client: Client, options: RecordOptions, records: Sequence[ProducibleRecord]) -> int:
    """Return the partition given by `-p`, or named by the lines, or else the topic's only partition.

    Raises:
        InvalidUsageError: more than one partition is possible.
    """
    if options.partition is not None:
        return options.partition
    named = {record.partition for record in records if record.partition is not None}
    if not named:
        named = {found.partition for found in (await client.describe_topic(options.topic)).partitions}
    partition, *others = sorted(named)
    if others:
        raise InvalidUsageError(
            f"an atomic append writes to one partition, but {len(named)} partitions of {options.topic} are possible",
            hint="Choose the partition with -p.",
        )
    return partition


async def read_records(
    options: RecordOptions, source: BinaryIO, *, bytes_max: int | None = None
) -> AsyncIterator[list[ProducibleRecord]]:
    """Parse the input lines into records, and yield them in chunks as they arrive.

    Raises:
        InvalidUsageError: a line is not a valid record, or the input exceeds `bytes_max`.
    """
    line_number = line_bytes = 0
    async for lines in read_line_chunks(source):
        numbered = enumerate(lines, start=line_number + 1)
        line_number += len(lines)
        line_bytes += sum(map(len, lines))
        if bytes_max is not None and line_bytes > bytes_max:
            raise InvalidUsageError(f"the input exceeds {bytes_max} bytes, the limit for one atomic append")
        yield [
            options.record_of(line, number=number) for number, line in numbered if line.strip() or not options.is_json
        ]


def acknowledged_rows(topic: str, produced: Sequence[ProducedRecord]) -> Iterator[Row]:
    """Yield a row for each contiguous offset range."""
    by_offset = sorted(produced, key=lambda record: (record.partition, -1 if record.offset is None else record.offset))
    for (partition, _), run in groupby(
        enumerate(by_offset), key=lambda item: (item[1].partition, (item[1].offset or 0) - item[0])
    ):
        offsets = [record.offset for _, record in run]
        yield _range_row(topic, partition, first=offsets[0], last=offsets[-1], count=len(offsets))


def _range_row(topic: str, partition: int, *, first: int | None, last: int | None, count: int) -> Row:
    return {"topic": topic, "partition": partition, "first_offset": first, "last_offset": last, "records": count}


def _transactions(
    transactional_id: str | None, batch: int | None, abort_after: int | None
) -> TransactionOptions | None:
    """Validate `--txn` and its related options. Return None without `--txn`."""
    if transactional_id is not None:
        return TransactionOptions(transactional_id=transactional_id, batch=batch, abort_after=abort_after)
    if batch is not None or abort_after is not None:
        raise InvalidUsageError("--batch and --abort-after require --txn")
    return None


def _first_of(*candidates: int | None) -> int | None:
    return next((candidate for candidate in candidates if candidate is not None), None)


def _line_of(row: Row) -> str:
    return f"{row['partition']:>9}  {row['first_offset']!s:>12}  {row['last_offset']!s:>12}  {row['records']:>9}"


def _transaction_line_of(row: Row) -> str:
    return f"{_line_of(row)}  {row['outcome']:<9}"


def _append_line_of(row: Row) -> str:
    return f"{_line_of(row)}  {row['delta_version']:>13}"
