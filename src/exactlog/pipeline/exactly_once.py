"""Writes any DataFrame exactly once, by shuffling each row to the task that owns its target partition.

    write_exactly_once(df, bootstrap="127.0.0.1:9092", topic="orders", txn_app_id="nightly", txn_version=17)

    sink = exactly_once_sink(bootstrap="127.0.0.1:9092", topic="orders", txn_app_id="orders-copy")
    query = df.writeStream.foreachBatch(sink).option("checkpointLocation", ...).start()

A row's partition depends only on its contents, so a stage that Spark reruns routes it the same way. The `partition`
column decides first, then the hash of the key (as in Kafka's clients), then the hash of the value.
"""

import logging
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.ports import Client
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.flags import check_flags
from exactlog.pipeline.capabilities import is_connect, parallelism
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.errors import InvalidOptionError, explain
from exactlog.pipeline.typed.value_conventions import REGISTRY_OPTION
from exactlog.pipeline.write.batch_input import fingerprint, input_of_query, input_of_rows
from exactlog.pipeline.write.batch_record import (
    BatchId,
    Recorded,
    check_input,
    describe_skip,
    is_recorded,
    parse_records,
)
from exactlog.pipeline.write.checkpoint_files import checkpoint_of_query
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.partitioner import partitions_of_keys
from exactlog.pipeline.write.record_input import check_input_schema, record_columns, with_registered_schema
from exactlog.pipeline.write.sink_transaction import BATCH_PROPERTY, CONTACT_SETTINGS, QUERY_PROPERTY
from exactlog.pipeline.write.target_positions import TargetPositions
from exactlog.pipeline.write.task_writer import check_attempt
from exactlog.pipeline.write.write_options import (
    TRANSACTION_TIMEOUT_MS_DEFAULT,
    WriteOptions,
    parse_write_options,
)

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import Column, DataFrame, SparkSession

_log = logging.getLogger(__name__)

_OWNER: Final = "__exactlog_owner"
_ORDER: Final = "__exactlog_order_"
_FORMAT: Final = "exactlog"
_HASHES: Final = 2**31
"""The number of distinct key hashes in Kafka's default partitioner."""


def write_exactly_once(
    df: "DataFrame",
    *,
    bootstrap: str | Connection,
    topic: str | None = None,
    txn_app_id: str,
    txn_version: int,
    transaction_timeout_ms: int = TRANSACTION_TIMEOUT_MS_DEFAULT,
    compression: str = "none",
    order_by: Sequence[str] = (),
    tasks_max: int | None = None,
    value_format: str | None = None,
    key_column: str | None = None,
    registry: str | None = None,
    avro_schema: str | None = None,
    trust_replay: bool = False,
    consecutive: bool = False,
) -> bool:
    """Write a DataFrame in one transaction, at most once for each version and target topic.

    Args:
        df: the rows, with columns from `write_options.COLUMN_TYPES`.
        bootstrap: comma-separated `host:port` addresses of exactlog or Apache Kafka.
        topic: the target topic. None uses the `topic` column.
        txn_app_id: the name under which batches are recorded.
        txn_version: the batch number. It must increase from batch to batch.
        transaction_timeout_ms: the time limit of the write, at most the broker's `transaction.max.timeout.ms`.
        compression: none, gzip, snappy, lz4 or zstd.
        order_by: columns that sort the rows of each partition. Without them, rows from one input task keep their order
            and rows from different tasks interleave.
        tasks_max: the maximum number of writing tasks. The default is one for each core, or for each partition if there
            are fewer.
        value_format: `json` or `avro` encodes each row, with any columns, as one value.
        key_column: the column whose text is the key. It implies `value_format="json"`.
        registry: the URL of the schema registry, for `avro`.
        avro_schema: the schema to register for `avro`, or `latest`. None derives it from the columns.
        trust_replay: whether to skip the newest recorded micro-batch even if its input cannot be compared.
        consecutive: whether the job writes every version, so that a gap means that the target has lost batches.

    Returns:
        True if the batch was written now. False if it was skipped because it had already been written.

    Raises:
        InputChangedError: a streaming query replanned a written micro-batch over other, or unknown, input.
        TargetChangedError: the target of a streaming query, or of consecutive versions, has lost earlier batches.
        ExactlogError: any other failure, as `explain` reports it.
    """
    check_flags(trust_replay=trust_replay, consecutive=consecutive)
    writer = _Writer(
        bootstrap,
        topic,
        txn_app_id,
        transaction_timeout_ms,
        compression,
        value_format,
        key_column,
        trust_replay,
        consecutive,
        registry,
        avro_schema,
    )
    is_micro_batch = _is_connect_worker(vars(sys.modules["__main__"]))
    return writer.write(df, txn_version, order_by=order_by, tasks_max=tasks_max, is_micro_batch=is_micro_batch)


def exactly_once_sink(
    *,
    bootstrap: str | Connection,
    topic: str | None = None,
    txn_app_id: str,
    transaction_timeout_ms: int = TRANSACTION_TIMEOUT_MS_DEFAULT,
    compression: str = "none",
    order_by: Sequence[str] = (),
    tasks_max: int | None = None,
    value_format: str | None = None,
    key_column: str | None = None,
    registry: str | None = None,
    avro_schema: str | None = None,
    trust_replay: bool = False,
    consecutive: bool = False,
) -> "Callable[[DataFrame, int], None]":
    """Return a function for `writeStream.foreachBatch` that calls `write_exactly_once` for each micro-batch.

    Raises:
        InvalidOptionError: an argument is invalid. The columns are checked with the first micro-batch.
    """
    check_flags(trust_replay=trust_replay, consecutive=consecutive)
    _check_arguments(txn_app_id, order_by, tasks_max)
    writer = _Writer(
        bootstrap,
        topic,
        txn_app_id,
        transaction_timeout_ms,
        compression,
        value_format,
        key_column,
        trust_replay,
        consecutive,
        registry,
        avro_schema,
    )
    parse_write_options(writer.options(0))
    return partial(_write_micro_batch, writer=writer, order_by=tuple(order_by), tasks_max=tasks_max)


class _Writer(Struct, frozen=True):
    """The arguments that become the options of a write."""

    bootstrap: str | Connection
    topic: str | None
    txn_app_id: str
    transaction_timeout_ms: int
    compression: str
    value_format: str | None
    key_column: str | None
    trust_replay: bool
    consecutive: bool
    registry: str | None
    avro_schema: str | None

    def __repr__(self) -> str:
        """Omit the registry, because its URL can hold a password."""
        return f"_Writer({self.txn_app_id!r})"

    def options(self, version: int) -> dict[str, str]:
        named = {
            "topic": self.topic,
            "txnAppId": self.txn_app_id,
            "txnVersion": str(version),
            "transactionTimeoutMs": str(self.transaction_timeout_ms),
            "compression": self.compression,
            "valueFormat": self.value_format,
            "keyColumn": self.key_column,
            REGISTRY_OPTION: self.registry,
            "avroSchema": self.avro_schema,
            "txnTrustReplay": "true" if self.trust_replay else None,
            "txnConsecutive": "true" if self.consecutive else None,
        }
        return connection_to(self.bootstrap).options() | {
            name: text for name, text in named.items() if text is not None
        }

    def write(
        self, df: "DataFrame", version: int, *, order_by: Sequence[str], tasks_max: int | None, is_micro_batch: bool
    ) -> bool:
        """Write one batch. `is_micro_batch` matters only on Spark Connect, which cannot detect it."""
        options = parse_write_options(self.options(version))
        _check_arguments(self.txn_app_id, order_by, tasks_max)
        check_input_schema(df.schema, options)
        spark = df.sparkSession
        speculation = str(spark.conf.get("spark.speculation", "false"))
        check_attempt(attempt_number=0, is_speculative=speculation.lower() == "true")
        counts, records = _look_up(options)
        try:
            batch, identity = _identify(df, version, is_micro_batch=is_micro_batch)
            target = _target_of(spark, options, batch)
            if target is not None:
                target.check()
            if _skip_if_written(df, options, batch, records):
                return False
            sort_keys = order_by
            if options.is_typed:
                df, sort_keys = _encoded(df, with_registered_schema(df.schema, options), order_by)
            owned = _routed(df, options, counts, tasks_max or parallelism(spark))
            if order_by:
                owned = owned.sortWithinPartitions(*sort_keys).drop(*(sort_keys if options.is_typed else ()))
            plain = replace(self, value_format=None, key_column=None, registry=None, avro_schema=None).options(version)
            owned.write.format(_FORMAT).mode("append").options(**plain, **identity).save()
            if target is not None:
                target.record()
        except ExactlogError as error:
            explain(error)  # Attaches the hint, so that it survives the way out of `foreachBatch`.
            raise
        except Exception as error:
            raise explain(error) from error
        return True


def _write_micro_batch(
    df: "DataFrame", batch_id: int, *, writer: _Writer, order_by: Sequence[str], tasks_max: int | None
) -> None:
    # Spark Connect hides the checkpoint, so only a gap can reveal a restored target. A user's function that calls this
    # one may skip batches, but Spark skips none.
    if _is_connect_worker(sys._getframe(1).f_globals):  # noqa: SLF001  the documented way to get the caller
        writer = replace(writer, consecutive=True)
    writer.write(df, batch_id, order_by=order_by, tasks_max=tasks_max, is_micro_batch=True)


def _is_connect_worker(module: Mapping[str, object]) -> bool:
    """Return whether these are the globals of the program in which Spark Connect runs a `foreachBatch` function."""
    return getattr(module.get("__spec__"), "name", "").endswith(".foreach_batch_worker")


def _identify(df: "DataFrame", version: int, *, is_micro_batch: bool) -> tuple[BatchId, dict[str, str]]:
    """Return the batch's identity, and the options that pass it on to the tasks."""
    spark = df.sparkSession
    if is_connect(spark):
        if not is_micro_batch:
            return BatchId(version, None), {}
        # Spark Connect does not say which query is calling, nor where its checkpoint is.
        active, rows = spark.streams.active, input_of_rows(df)
        query = str(active[0].id) if len(active) == 1 else None
        named = {"txnInput": rows} | ({} if query is None else {"txnQuery": query})
        return BatchId(version, query, is_micro_batch, fingerprint(rows)), named
    _register_in_thread(spark)
    query = spark.sparkContext.getLocalProperty(QUERY_PROPERTY)
    is_micro_batch = spark.sparkContext.getLocalProperty(BATCH_PROPERTY) == str(version)
    description = input_of_query(spark, query, version) if query and is_micro_batch else None
    batch = BatchId(version, query, is_micro_batch, fingerprint(description))
    return batch, {} if description is None else {"txnInput": description}


def _target_of(spark: "SparkSession", options: WriteOptions, batch: BatchId) -> TargetPositions | None:
    """Return the positions in the checkpoint of the query that writes a batch, if there is one within reach."""
    files = None if batch.query is None or is_connect(spark) else checkpoint_of_query(spark, batch.query)
    return None if files is None else TargetPositions(files, options)


def _encoded(df: "DataFrame", options: WriteOptions, order_by: Sequence[str]) -> tuple["DataFrame", list[str]]:
    """Encode typed rows before the shuffle, which needs their keys. Return them with the names of the sort columns."""
    from pyspark.sql import functions as sf  # noqa: PLC0415  optional dependency
    from pyspark.sql.types import StructType  # noqa: PLC0415

    names = [f"{_ORDER}{number}" for number in range(len(order_by))]
    rows = df.select("*", *(sf.col(column).alias(name) for column, name in zip(order_by, names, strict=True)))
    schema = StructType().add("key", "binary").add("value", "binary")
    for name in names:
        schema.add(rows.schema[name])
    return rows.mapInArrow(partial(_encode, options=options, kept=names), schema), names


def _encode(rows: "Iterable[pa.RecordBatch]", *, options: WriteOptions, kept: list[str]) -> "Iterator[pa.RecordBatch]":
    for batch in rows:
        (encoded,) = record_columns([batch.drop_columns(kept)], options)
        for name in kept:
            encoded = encoded.append_column(name, batch.column(name))
        yield encoded


def _check_arguments(txn_app_id: object, order_by: object, tasks_max: object) -> None:
    if not isinstance(txn_app_id, str):
        raise InvalidOptionError(f"txn_app_id must be a string, not {txn_app_id!r}")
    if isinstance(order_by, str):
        raise InvalidOptionError(f"order_by must be a list of columns, not {order_by!r}", hint=f"Pass [{order_by!r}].")
    if tasks_max is not None and (not isinstance(tasks_max, int) or tasks_max < 0):
        raise InvalidOptionError(f"tasks_max must be a positive integer or None, not {tasks_max!r}")


def _skip_if_written(df: "DataFrame", options: WriteOptions, batch: BatchId, records: Mapping[str, Recorded]) -> bool:
    """Skip the batch and return True if every topic that it writes to already has it."""
    if batch.version is None or all(recorded.version < batch.version for recorded in records.values()):
        return False
    topics = {options.topic} if options.topic else {row[0] for row in df.select("topic").distinct().collect()}
    skipped = {topic for topic in topics if is_recorded(options, batch, records.get(topic))}
    check_input(options, batch, records, skipped)
    if skipped != topics:
        return False
    if batch.query is not None or batch.is_micro_batch:
        # A stateful operator commits its state only when its output is consumed, and Spark fails the query otherwise.
        df.write.format("noop").mode("append").save()
    _log.warning("%s", describe_skip(options, batch, skipped or set(records)))
    return True


def _look_up(options: WriteOptions) -> tuple[dict[str, int], dict[str, Recorded]]:
    """Fetch the partition count of each possible target topic, and the sink's record for each topic."""

    async def work(client: Client) -> tuple[dict[str, int], dict[str, Recorded]]:
        if options.topic is not None:
            counts = {options.topic: await client.partition_count(options.topic)}
        else:
            counts = {listed.name: listed.partition_count for listed in await client.list_topics()}
        assert options.group_id is not None, "txnVersion requires txnAppId"
        return counts, parse_records(await client.list_committed_offsets(options.group_id))

    with ClientThread(options.connection, CONTACT_SETTINGS) as thread:
        return thread.run(work)


def _routed(df: "DataFrame", options: WriteOptions, counts: Mapping[str, int], tasks_max: int) -> "DataFrame":
    """Assign each row its target partition, and shuffle the rows so that one task owns each partition.

    The partitions of all topics are numbered consecutively. All rows for a topic that does not exist yet go to one
    task, which has the broker create the topic and then chooses the partitions itself.
    """
    from pyspark.sql import functions as sf  # noqa: PLC0415  optional dependency

    columns = set(df.columns)
    if options.topic is not None:
        topic, count, first = sf.lit(options.topic), sf.lit(counts[options.topic]), sf.lit(0)
    else:
        topic = sf.col("topic")
        count, first = _of_topic(topic, counts), _of_topic(topic, _first_numbers(counts))
    target = sf.pmod(sf.xxhash64("value"), count).cast("int")
    if "key" in columns:
        by_key = (_hash_of_key()(sf.col("key").cast("binary")) % count).cast("int")
        target = sf.when(sf.col("key").isNull(), target).otherwise(by_key)
    if "partition" in columns:
        target = sf.coalesce(sf.col("partition"), target)
    owner = sf.coalesce(first + target, sf.pmod(sf.xxhash64(topic), sf.lit(2**31 - 1)).cast("int"))
    routed = df.withColumn("partition", target).withColumn(_OWNER, owner)
    tasks = max(1, min(tasks_max, sum(counts.values())))
    if hasattr(type(routed), "repartitionById"):
        return routed.repartitionById(tasks, _OWNER).drop(_OWNER)
    return routed.repartition(tasks, _OWNER).drop(_OWNER)  # Spark 4.0 hashes the owner, which balances less evenly.


def _of_topic(topic: "Column", numbers: Mapping[str, int]) -> "Column":
    """Look up each row's topic in `numbers`. The result is NULL for a topic that is missing."""
    from pyspark.sql import functions as sf  # noqa: PLC0415  optional dependency

    if not numbers:
        return sf.lit(None).cast("int")
    entries = [sf.lit(part) for name, number in numbers.items() for part in (name, number)]
    return sf.try_element_at(sf.create_map(*entries), topic)


def _first_numbers(counts: Mapping[str, int]) -> dict[str, int]:
    """Number the partitions of all topics consecutively, and return each topic's first number."""
    numbers: dict[str, int] = {}
    taken = 0
    for topic, count in counts.items():
        numbers[topic] = taken
        taken += count
    return numbers


def _hash_of_key() -> "Callable[[Column], Column]":
    """Return a Spark UDF that computes the key hash of Kafka's default partitioner."""
    import pandas as pd  # type: ignore[import-untyped]  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415
    from pyspark.sql.pandas import functions  # noqa: PLC0415

    def hashes(keys: pa.Array) -> pa.Array:
        return pa.array(partitions_of_keys(keys, partition_count=_HASHES), pa.int32())

    def hashes_of_series(keys: pd.Series) -> pd.Series:
        return hashes(pa.array(keys, pa.binary())).to_pandas()

    # The type hints select the kind of UDF. Spark 4.0 has no Arrow UDFs.
    udfs: Any = functions
    found: Callable[[Column], Column] = (
        udfs.arrow_udf(hashes, "int") if hasattr(udfs, "arrow_udf") else udfs.pandas_udf(hashes_of_series, "int")
    )
    return found


def _register_in_thread(spark: "SparkSession") -> None:
    """Make the data source available in this thread. Spark looks in the active session, and a new thread has none."""
    from exactlog.pipeline.data_source import ExactlogDataSource  # noqa: PLC0415  needs pyspark

    session, jvm = spark._jsparkSession, spark._jvm  # noqa: SLF001  no public API sets the active session
    assert jvm is not None, "a session that has not been stopped has a JVM"
    jvm.SparkSession.setActiveSession(session)
    if not session.sessionState().dataSourceManager().dataSourceExists(_FORMAT):
        spark.dataSource.register(ExactlogDataSource)
