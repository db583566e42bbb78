"""Writes the records of one file to a topic exactly once.

The whole file is one transaction of the Spark sink, written by this process. The sink's record (`batch_record`) is kept
under a name that is derived from the topic and the file's name, and holds the fingerprints of the files loaded so far.
"""

import hashlib
from collections.abc import Iterable
from itertools import chain
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.codec.compression import Compression
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.write.batch_input import fingerprint
from exactlog.pipeline.write.batch_record import InputChangedError
from exactlog.pipeline.write.sink_transaction import begin
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import SINK_PREFIX, parse_write_options

if TYPE_CHECKING:
    import pyarrow as pa


class LoadReport(Struct, frozen=True):
    """The outcome of a load.

    Attributes:
        records: the number of records written now.
        is_skipped: whether the same contents had already been loaded.
    """

    topic: str
    records: int
    is_skipped: bool


def load_records(
    rows: "Iterable[pa.RecordBatch]",
    *,
    connection: Connection,
    topic: str,
    name: str,
    contents: str,
    is_new: bool = False,
    compression: Compression = Compression.NONE,
    transaction_timeout_ms: int | None = None,
) -> LoadReport:
    """Write the rows in one transaction, unless they have already been written.

    Args:
        rows: batches with columns from `write_options.COLUMN_TYPES`. An error while reading them aborts the load.
        name: the file's name.
        contents: any text that identifies the file's contents and how they are read.
        is_new: whether to load contents that differ from those loaded under this name.

    Raises:
        InputChangedError: other contents were loaded under this name, and `is_new` is not set.
        ExactlogError: see `begin`, `write_rows` and `commit`.
    """
    app_id = f"load-{topic}-{hashlib.sha256(name.encode(errors='surrogateescape')).hexdigest()[:16]}"
    named = {"topic": topic, "txnAppId": app_id, "txnVersion": "0", "compression": compression.name}
    if transaction_timeout_ms is not None:
        named["transactionTimeoutMs"] = str(transaction_timeout_ms)
    options = parse_write_options(connection.options() | named)
    batches = iter(rows)
    first = next(batches, None)  # A file that cannot be read at all must not create the topic.
    # This aborts the transaction of a killed load, and only then reads the record.
    transaction = begin(options, SINK_PREFIX + app_id)
    recorded = transaction.recorded.get(topic)
    if recorded is not None:
        if fingerprint(contents) in recorded.inputs.values():
            return LoadReport(topic, 0, is_skipped=True)
        if not is_new:
            raise InputChangedError(
                f"a file named {name} was already loaded into topic {topic}, with other contents or options; nothing "
                "was written now",
                hint="To add all records of this file to those loaded earlier, pass --new.",
            )
        options = replace(options, txn_version=recorded.version + 1)
    batches = chain([] if first is None else [first], batches)
    outcome = write_alone(options, transaction, batches, batch_input=fingerprint(contents))
    return LoadReport(topic, sum(written.count for written in outcome.written), is_skipped=False)
