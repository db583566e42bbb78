"""Writes the records of one file to a topic exactly once.

The whole file is one transaction of the Spark sink, written by this process. The transaction also commits the
file's records, which `file_records` defines.
"""

import time
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.ports import Client
from exactlog.client.transactions import ONGOING
from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import is_internal
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.load.file_records import (
    Decision,
    FileIdentity,
    History,
    Loaded,
    address_group,
    decide,
    decode_loads,
    encode_loads,
    legacy_group,
    legacy_history,
    name_group,
    namesakes,
)
from exactlog.pipeline.load.part_files import PartDirectory, directory_group
from exactlog.pipeline.write.batch_input import fingerprint
from exactlog.pipeline.write.batch_record import parse_records
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.sink_transaction import CONTACT_SETTINGS, RECORD_PARTITION, begin
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import SINK_PREFIX, parse_write_options

if TYPE_CHECKING:
    import pyarrow as pa

_POLL_S: Final = 0.25
_STALLED_S: Final = 10.0


class LoadReport(Struct, frozen=True):
    """The outcome of a load.

    Attributes:
        records: the number of records written now.
        is_skipped: whether every file had already been loaded.
        files: the number of files that were found.
        skipped_files: how many of them had already been loaded.
    """

    topic: str
    records: int
    is_skipped: bool
    files: int = 1
    skipped_files: int = 0


def load_records(
    rows: "Iterable[pa.RecordBatch]",
    *,
    connection: Connection,
    topic: str,
    file: FileIdentity,
    contents: str,
    warn: Callable[[str], None],
    directory: PartDirectory | None = None,
    is_new: bool = False,
    by_path: bool = False,
    compression: Compression = Compression.NONE,
    transaction_timeout_ms: int | None = None,
    is_repeated_task: bool = False,
) -> LoadReport:
    """Write the rows in one transaction, unless they have already been written.

    Args:
        rows: batches with columns from `write_options.COLUMN_TYPES`. An error while reading them aborts the load.
        contents: any text that identifies the file's contents and how they are read.
        warn: receives the warning about a known name at another address, or about an overwritten directory.
        directory: the state of the file's directory, if it is one of Spark's part files.
        is_new: whether to load contents that differ from those loaded from this address.
        by_path: whether to ignore the files of the same name at other addresses.
        is_repeated_task: whether an earlier attempt of the same Spark task may still be writing the file.

    Raises:
        InputChangedError: other contents were loaded from this address, and `is_new` is not set.
        ExactlogError: see `begin`, `write_rows` and `commit`.
    """
    group_id = address_group(topic, file.address)
    named = {"topic": topic, "compression": compression.name}
    if transaction_timeout_ms is not None:
        named["transactionTimeoutMs"] = str(transaction_timeout_ms)
    options = replace(parse_write_options(connection.options() | named), txn_app_id=group_id.removeprefix(SINK_PREFIX))
    batches = (batch for batch in rows if batch.num_rows)
    first = next(batches, None)  # A file that cannot be read at all must not create the topic.
    own = Loaded(str(fingerprint(contents)), file.address, is_empty=first is None)
    if is_repeated_task:
        _wait_while_written(connection, group_id)
    # This aborts the transaction of a killed load, and waits until the record of the address is final.
    transaction = begin(options, group_id)
    with ClientThread(connection, CONTACT_SETTINGS) as thread:
        history = thread.run(partial(_history, topic=topic, file=file, contents=own.contents, by_path=by_path))
        decision = decide(own, history, topic=topic, is_new=is_new, by_path=by_path)
        if directory is not None and not is_new:
            parts = thread.run(partial(_read_loads, group_id=directory_group(topic, file.address), topic=topic))
            decision = directory.revise(decision, own, parts, by_path=by_path)
    # A skipped file commits its records too. Apache Kafka would otherwise expire them, and a regular load of a
    # directory would then write the file again.
    written = () if decision.is_skipped or first is None else chain([first], batches)
    records = partial(_new_records, topic=topic, file=file, decision=decision, own=own, directory=directory)
    outcome = write_alone(options, transaction, written, own_records=records)
    if decision.warning is not None:
        warn(decision.warning)
    count = sum(each.count for each in outcome.written)
    return LoadReport(topic, count, is_skipped=decision.is_skipped, skipped_files=int(decision.is_skipped))


async def _history(client: Client, *, topic: str, file: FileIdentity, contents: str, by_path: bool) -> History:
    """Read the records that concern a file. One that its address lists as loaded needs no others."""
    here = await _read_loads(client, address_group(topic, file.address), topic)
    if any(each.contents == contents for each in here):
        return History(here)
    current: dict[str, list[Loaded]] = {}
    legacy: dict[str, list[str]] = {}
    for name in (*sorted(file.aliases), file.name):
        if not by_path and name not in file.shared_aliases:
            current[name] = await _read_loads(client, name_group(topic, name), topic)
        if recorded := parse_records(await client.list_committed_offsets(legacy_group(topic, name))).get(topic):
            legacy[name] = list(recorded.inputs.values())
    old = legacy_history(file, contents, legacy, by_path=by_path)
    by_contents = {each.contents: each for each in (*old.here, *here)}
    return History(list(by_contents.values()), [*old.elsewhere, *namesakes(file, current)])


async def _new_records(
    client: Client, *, topic: str, file: FileIdentity, decision: Decision, own: Loaded, directory: PartDirectory | None
) -> dict[str, str]:
    """Encode the file's records. The shared ones are read only now, because loads of other files change them too."""
    group_id = name_group(topic, file.name)
    earlier = [each for each in await _read_loads(client, group_id, topic) if each != decision.under_name]
    records = {group_id: encode_loads([*earlier, decision.under_name])}
    if decision.at_address:
        records[address_group(topic, file.address)] = encode_loads(decision.at_address)
    if directory is not None:
        group_id = directory_group(topic, file.address)
        if parts := directory.next_record(await _read_loads(client, group_id, topic), own, decision):
            records[group_id] = encode_loads(parts)
    return records


async def _read_loads(client: Client, group_id: str, topic: str) -> list[Loaded]:
    committed = (await client.list_committed_offsets(group_id)).get(TopicPartition(topic, RECORD_PARTITION))
    return [] if committed is None else decode_loads(committed.metadata, group_id=group_id)


def _wait_while_written(connection: Connection, transactional_id: str) -> None:
    """Wait until a file's transaction has ended or stalled.

    Beginning a transaction fences the open one. Without this wait, each speculative attempt would discard the work of
    the one before, and a large file would never be complete.
    """

    async def last_sequences(client: Client) -> list[int | None] | None:
        try:
            described = await client.describe_transaction(transactional_id)
        except NotFoundError:
            return None
        if described.state != ONGOING:
            return None
        written = [each for each in described.partitions if not is_internal(each.topic)]
        producers = await client.describe_producers(written)
        return [
            each.last_sequence
            for name in written
            for each in producers[name]
            if each.producer_id == described.producer_id
        ]

    seen = None
    moved_at = time.monotonic()
    with ClientThread(connection, CONTACT_SETTINGS) as thread:
        while time.monotonic() - moved_at < _STALLED_S and (current := thread.run(last_sequences)) is not None:
            if current != seen:
                seen = current
                moved_at = time.monotonic()
            time.sleep(_POLL_S)
