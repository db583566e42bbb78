"""Writes the records of one file to a topic exactly once.

The whole file is one transaction of the Spark sink, written by this process. The sink's record (`batch_record`) is kept
under a name that is derived from the topic and the file's name, and holds the fingerprints of the files loaded so far.
Each fingerprint also has a hash of each directory above the file, because a file can be loaded from any of them.
"""

import hashlib
import time
from base64 import urlsafe_b64encode
from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.ports import Client
from exactlog.client.transactions import ONGOING
from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.topic_name import is_internal
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.write.batch_input import fingerprint
from exactlog.pipeline.write.batch_record import InputChangedError, parse_records
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.sink_transaction import CONTACT_SETTINGS, begin
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import SINK_PREFIX, parse_write_options

if TYPE_CHECKING:
    import pyarrow as pa

FOLDERS_MAX: Final = 8
"""The number of recorded directories above a file. Their hashes must fit the offset metadata."""
_FOLDER_HASH_LENGTH: Final = 4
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
    name: str,
    contents: str,
    aliases: Collection[str] = (),
    folders: Sequence[str] = (),
    is_new: bool = False,
    compression: Compression = Compression.NONE,
    transaction_timeout_ms: int | None = None,
    is_repeated_task: bool = False,
) -> LoadReport:
    """Write the rows in one transaction, unless they have already been written.

    Args:
        rows: batches with columns from `write_options.COLUMN_TYPES`. An error while reading them aborts the load.
        name: the file's name.
        contents: any text that identifies the file's contents and how they are read.
        aliases: other names of the same file. It is skipped if these contents were loaded under one of them, from
            the directories that `name` has.
        folders: the names of the directories above the file, from the root down.
        is_new: whether to load contents that differ from those loaded under this name.
        is_repeated_task: whether an earlier attempt of the same Spark task may still be writing the file.

    Raises:
        InputChangedError: other contents were loaded under this name, and `is_new` is not set.
        ExactlogError: see `begin`, `write_rows` and `commit`.
    """
    app_id = _app_id(topic, name)
    named = {"topic": topic, "txnAppId": app_id, "txnVersion": "0", "compression": compression.name}
    if transaction_timeout_ms is not None:
        named["transactionTimeoutMs"] = str(transaction_timeout_ms)
    options = parse_write_options(connection.options() | named)
    batches = iter(rows)
    first = next(batches, None)  # A file that cannot be read at all must not create the topic.
    if is_repeated_task:
        _wait_while_written(connection, SINK_PREFIX + app_id)
    # This aborts the transaction of a killed load, and only then reads the record.
    transaction = begin(options, SINK_PREFIX + app_id)
    recorded = transaction.recorded.get(topic)
    if recorded is not None:
        options = replace(options, txn_version=recorded.version + 1)
    own = _fingerprint(contents, folders)
    is_recorded = recorded is not None and _includes(recorded.inputs.values(), own, depth=0)
    if is_recorded or (aliases and _includes(_loaded_as(connection, topic, aliases), own, depth=name.count("/"))):
        # Apache Kafka deletes an old record, and a regular load of a directory would then write this file again. An
        # empty batch renews the record.
        write_alone(options, transaction, [], batch_input=None if is_recorded else own)
        return LoadReport(topic, 0, is_skipped=True, skipped_files=1)
    if recorded is not None and not is_new:
        raise InputChangedError(
            f"a file named {name} was already loaded into topic {topic}, with other contents or options; nothing was "
            "written now",
            hint="To add all records of this file to those loaded earlier, pass --new.",
        )
    batches = chain([] if first is None else [first], batches)
    outcome = write_alone(options, transaction, batches, batch_input=own)
    return LoadReport(topic, sum(written.count for written in outcome.written), is_skipped=False)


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


def _fingerprint(contents: str, folders: Sequence[str]) -> str:
    """Hash the contents, and after an `@` the directories, nearest first."""
    hashes = (hashlib.sha256(each.encode(errors="surrogateescape")).digest() for each in folders[::-1][:FOLDERS_MAX])
    return (
        f"{fingerprint(contents)}@{''.join(urlsafe_b64encode(each).decode()[:_FOLDER_HASH_LENGTH] for each in hashes)}"
    )


def _includes(fingerprints: Iterable[str], own: str, *, depth: int) -> bool:
    """Return whether a fingerprint has the same contents and `depth` nearest directories. Older ones have none."""
    contents, _, folders = own.partition("@")
    prefix = f"{contents}@{folders[: depth * _FOLDER_HASH_LENGTH]}"
    return any(each == contents or each.startswith(prefix) for each in fingerprints)


def _app_id(topic: str, name: str) -> str:
    return f"load-{topic}-{hashlib.sha256(name.encode(errors='surrogateescape')).hexdigest()[:16]}"


def _loaded_as(connection: Connection, topic: str, names: Collection[str]) -> set[str]:
    """Return the fingerprints of the contents that were loaded under any of the names."""

    async def work(client: Client) -> set[str]:
        groups = (SINK_PREFIX + _app_id(topic, name) for name in names)
        records = [parse_records(await client.list_committed_offsets(group)).get(topic) for group in groups]
        return {each for recorded in records if recorded is not None for each in recorded.inputs.values()}

    with ClientThread(connection, CONTACT_SETTINGS) as thread:
        return thread.run(work)
