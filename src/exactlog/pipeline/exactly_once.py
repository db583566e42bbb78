"""Writes any DataFrame exactly once, by shuffling each row to the task that owns its target partition.

    write_exactly_once(df, bootstrap="127.0.0.1:9092", topic="orders", txn_app_id="nightly", txn_version=17)

    sink = exactly_once_sink(bootstrap="127.0.0.1:9092", topic="orders", txn_app_id="orders-copy")
    query = df.writeStream.foreachBatch(sink).option("checkpointLocation", ...).start()

The calling process begins and commits the transaction. Through the data source, Spark would ask three more Python
processes for that in each batch.
"""

import logging
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.ports import Client
from exactlog.core.model.errors import ExactlogError, FencedError
from exactlog.core.model.flags import check_flags
from exactlog.pipeline.capabilities import parallelism
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.errors import ExecutorLostError, InvalidOptionError, explain
from exactlog.pipeline.spark.memory import limited_arrow_batches
from exactlog.pipeline.spark.rerun_comparison import compare_reruns, compare_reruns_before_stream, warn_if_uncompared
from exactlog.pipeline.spark.spark_requirements import require_version
from exactlog.pipeline.tasks import collect_results
from exactlog.pipeline.typed.value_conventions import REGISTRY_OPTION
from exactlog.pipeline.write.batch_record import (
    BatchId,
    Recorded,
    check_input,
    check_not_of_stream,
    describe_skip,
    is_recorded,
    parse_records,
)
from exactlog.pipeline.write.calling_stream import identify_batch, turn_in_stream
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.exchanged_topics import check_no_exchange
from exactlog.pipeline.write.job_turns import pause, wait_for_turn
from exactlog.pipeline.write.micro_batch_frames import claim_topics
from exactlog.pipeline.write.recent_batches import recent_batches
from exactlog.pipeline.write.record_input import check_input_schema, with_registered_schema
from exactlog.pipeline.write.sink_transaction import (
    CONTACT_SETTINGS,
    SharedPartitionError,
    SinkTransaction,
    TaskFailure,
    TaskOutcome,
    TransactionEndedError,
    TransactionTimedOutError,
    UnlikeReportError,
    abort,
    begin,
    commit,
    driver_client,
    open_target,
)
from exactlog.pipeline.write.target_positions import TargetPositions
from exactlog.pipeline.write.task_writer import RetriedTaskError, check_attempt, run_task
from exactlog.pipeline.write.write_options import (
    TRANSACTION_TIMEOUT_MS_DEFAULT,
    WriteOptions,
    parse_write_options,
)

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import DataFrame

    from exactlog.pipeline.write.routing import Routing

_log = logging.getLogger(__name__)

_REPEATS_MAX: Final = 3
"""How often a batch is repeated after a lost task. Spark retries a task as often."""
_FENCED_REPEATS_MAX: Final = 10
_LOST_TASK: Final = (ExecutorLostError, RetriedTaskError, SharedPartitionError, UnlikeReportError)
"""Each partition has one task here, so a second writer can only be that task in a stage that Spark has rerun."""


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
    timestamp_column: str | None = None,
    registry: str | None = None,
    avro_schema: str | None = None,
    trust_replay: bool = False,
    consecutive: bool = False,
) -> bool:
    """Write a DataFrame in one transaction, at most once for each version and target topic.

    If an executor is lost while it writes, or Spark computes lost rows again with another result, the transaction is
    aborted and the batch is repeated, up to three times. Overlapping runs of one `txn_app_id` take turns, and a run
    that is fenced all the same is repeated, up to ten times.

    Args:
        df: the rows, with columns from `write_options.COLUMN_TYPES`.
        bootstrap: comma-separated `host:port` addresses of exactlog or Apache Kafka.
        topic: the target topic. None uses the `topic` column.
        txn_app_id: the name under which batches are recorded.
        txn_version: the batch number, such as 20260105. Numbers may come in any order. Outside a streaming query, a
            DataFrame without rows does not use up its number.
        transaction_timeout_ms: the time limit of the write, at most the broker's `transaction.max.timeout.ms`.
        compression: none, gzip, snappy, lz4 or zstd.
        order_by: columns that sort the rows of each partition. Without them, and among rows that are equal in them, a
            partition gets its rows in the DataFrame's order.
        tasks_max: the maximum number of writing tasks. The default is one for each core, or for each partition if there
            are fewer.
        value_format: `json` or `avro` encodes each row, with any columns, as one value.
        key_column: the column whose text is the key. It implies `value_format="json"`.
        timestamp_column: the column that has each record's time. It also implies `value_format="json"`.
        registry: the URL of the schema registry, for `avro`.
        avro_schema: the schema to register for `avro`, or `latest`. None derives it from the columns.
        trust_replay: whether to skip the newest recorded micro-batch even if its input cannot be compared.
        consecutive: whether the job writes every version, so that a gap means that the target has lost batches.

    Returns:
        True if the batch was written now. False if it was skipped because it had already been written.

    Raises:
        InputChangedError: a streaming query replanned a written micro-batch over other, or unknown, input, or
            wrote a second DataFrame to the topic in one micro-batch. Or a batch job has written this version with
            another number of rows, or so long ago that the sink has forgotten it.
        TwoQueriesError: `txn_app_id` belongs to another streaming query.
        SourcesChangedError: the sources of a streaming query have exchanged topics, or a topic has moved between them.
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
        timestamp_column,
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
    timestamp_column: str | None = None,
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
        timestamp_column,
        trust_replay,
        consecutive,
        registry,
        avro_schema,
    )
    parse_write_options(writer.options(0))
    compare_reruns_before_stream()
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
    timestamp_column: str | None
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
            "timestampColumn": self.timestamp_column,
            REGISTRY_OPTION: self.registry,
            "avroSchema": self.avro_schema,
            "txnTrustReplay": "true" if self.trust_replay else None,
            "txnConsecutive": "true" if self.consecutive else None,
        }
        return connection_to(self.bootstrap).options() | {
            name: text for name, text in named.items() if text is not None
        }

    def write(
        self,
        df: "DataFrame",
        version: int,
        *,
        order_by: Sequence[str],
        tasks_max: int | None,
        is_micro_batch: bool,
        gets_every_batch: bool = False,
    ) -> bool:
        """Write one batch. See `identify_batch` for `is_micro_batch`."""
        import pyspark  # noqa: PLC0415  optional dependency

        from exactlog.pipeline.write.routing import Routing  # noqa: PLC0415  needs Spark

        require_version(pyspark.__version__)
        options = parse_write_options(self.options(version))
        assert options.txn_version is not None, "it is parsed from `version`, which a scheduler may pass as text"
        _check_arguments(self.txn_app_id, order_by, tasks_max)
        check_input_schema(df.schema, options)
        spark = df.sparkSession
        speculation = str(spark.conf.get("spark.speculation", "false"))
        check_attempt(attempt_number=0, is_speculative=speculation.lower() == "true")
        try:
            batch, checkpoint = identify_batch(df, options.txn_version, is_micro_batch=is_micro_batch)
            if batch.is_streamed:
                warn_if_uncompared(spark, batch.run)
            compare_reruns(spark)
            with turn_in_stream(self.txn_app_id, batch), driver_client(options, CONTACT_SETTINGS) as thread:
                if checkpoint is None and gets_every_batch:  # Only a gap can then reveal a restored target.
                    options = replace(options, is_consecutive=True)
                target = None if checkpoint is None else TargetPositions(checkpoint, options)
                if target is not None:
                    target.check(thread)  # First, because the lookup would create a deleted target again.
                counts, progress = thread.run(partial(_look_up, options=options, batch=batch))
                if _skip_if_written(df, options, batch, progress):
                    return False
                if checkpoint is not None and batch.running_batch is not None:
                    check_no_exchange(checkpoint, int(batch.running_batch))
                options = with_registered_schema(df.schema, options)
                routing = Routing(options, counts, tasks_max=tasks_max or parallelism(spark), order_by=order_by)
                with limited_arrow_batches(spark):
                    is_written = _Attempts(thread, df, routing, options, batch, target=target).write(progress)
                if target is not None:
                    target.record(thread)
        except ExactlogError as error:
            explain(error)  # Attaches the hint, so that it survives the way out of `foreachBatch`.
            raise
        except Exception as error:
            raise explain(error) from error
        return is_written


def _write_micro_batch(
    df: "DataFrame", batch_id: int, *, writer: _Writer, order_by: Sequence[str], tasks_max: int | None
) -> None:
    caller = sys._getframe(1).f_globals  # noqa: SLF001  the documented way to get the caller
    # A user's function that calls this one may skip batches, but Spark skips none.
    is_called_by_spark = _module_name(caller).startswith("pyspark.")
    writer.write(
        df, batch_id, order_by=order_by, tasks_max=tasks_max, is_micro_batch=True, gets_every_batch=is_called_by_spark
    )


def _module_name(module: Mapping[str, object]) -> str:
    return getattr(module.get("__spec__"), "name", "")


def _is_connect_worker(module: Mapping[str, object]) -> bool:
    """Return whether these are the globals of the program in which Spark Connect runs a `foreachBatch` function."""
    return _module_name(module).endswith(".foreach_batch_worker")


class _WriterReport(Struct, frozen=True):
    """A writing task's result, and the digests of the computation that it has read."""

    end: TaskOutcome | TaskFailure
    digests: Mapping[int, bytes]


class _Attempts:
    """Writes one batch, and repeats it if that can help.

    A lost task may have written a part of its rows, so only a new transaction can repeat it. Beginning that one also
    fences the old tasks that still run. A fenced stream is never repeated, because it would fence its successor.
    """

    def __init__(
        self,
        thread: ClientThread,
        df: "DataFrame",
        routing: "Routing",
        options: WriteOptions,
        batch: BatchId,
        *,
        target: TargetPositions | None,
    ) -> None:
        self._thread = thread
        self._df = df
        self._routing = routing
        self._options = options
        self._batch = batch
        self._target = target
        self._recent = recent_batches(options, batch)
        self._is_computed = False

    def write(self, checked: Mapping[str, Recorded]) -> bool:
        """Write the batch, which the `checked` progress lacks. Return False if another run has written it since."""
        one_task = self._in_one_task()
        losses = fencings = 0
        try:
            while True:
                try:
                    if fencings:
                        self._compute()
                        pause(fencings)
                    return self._attempt(checked, one_task)
                except (FencedError, TransactionEndedError) as error:  # Halfway, a takeover looks like an abort.
                    fencings += 1
                    if self._batch.is_streamed or fencings > _FENCED_REPEATS_MAX:
                        raise
                    self._log_repeat(error)
                except (*_LOST_TASK, TransactionTimedOutError) as error:
                    losses += 1
                    if losses > _REPEATS_MAX or (one_task is None and isinstance(error, TransactionTimedOutError)):
                        raise
                    self._log_repeat(error)
                    one_task = None  # Spark can retry the stage before a shuffle, and reports its real error.
                    self._drop_cache()  # It may now hold parts of two computations.
        finally:
            self._drop_cache()

    def _in_one_task(self) -> "DataFrame | None":
        """Return the input of a single writer, or None if the rows must be shuffled to several."""
        if not self._batch.is_streamed:  # The shuffle keeps the computation of a batch job out of its transaction.
            return None
        if not self._routing.needs_shuffle(self._df):
            return self._df
        return self._routing.gathered(self._df) if self._recent.expects_small() else None

    @cached_property
    def _shuffled(self) -> "DataFrame":
        return self._routing.shuffled(self._df)

    def _compute(self) -> None:
        """Compute the rows ahead of the transaction. Overlapping runs then take turns only to send them."""
        from pyspark import StorageLevel  # noqa: PLC0415  optional dependency

        if not self._is_computed:
            self._is_computed = True
            try:
                self._shuffled.persist(StorageLevel.DISK_ONLY).count()
            except Exception as error:
                raise explain(error) from error

    def _drop_cache(self) -> None:
        if self._is_computed:
            self._is_computed = False
            self._shuffled.unpersist()

    def _attempt(self, checked: Mapping[str, Recorded], one_task: "DataFrame | None") -> bool:
        options, batch = self._options, self._batch
        assert options.group_id is not None, "txnVersion requires txnAppId"
        rows, unshuffled = (self._shuffled, None) if one_task is None else (one_task, self._routing)
        if not batch.is_streamed:
            wait_for_turn(self._thread, options, _log.warning, prepare=self._compute)
        transaction = begin(options, options.group_id, self._thread)
        try:
            if transaction.recorded != checked and _skip_if_written(self._df, options, batch, transaction.recorded):
                abort(options, transaction)
                return False
            task = partial(_write_task, options=options, transaction=transaction, batch=batch, routing=unshuffled)
            # Spark may run no task for an empty DataFrame, but the batch must be recorded.
            ends = self._run_writers(rows, task) or [run_task(options, transaction, batch, [], spread_from=0)]
            if self._target is not None:
                self._target.check_routed(ends, self._thread)
            topics = commit(options, ends, batch.input, warn=_log.warning, thread=self._thread)
        except BaseException:
            abort(options, transaction)
            raise
        self._recent.add([end for end in ends if isinstance(end, TaskOutcome)])
        claim_topics(self._df, options, batch, topics)
        return True

    def _run_writers(
        self, rows: "DataFrame", task: "Callable[[Iterator[pa.RecordBatch]], _WriterReport]"
    ) -> list[TaskOutcome | TaskFailure]:
        """Return the writers' results. Raise `ExecutorLostError` if they have read different computations."""
        from exactlog.pipeline.write.computations import require_one_computation  # noqa: PLC0415  needs Arrow

        reports = collect_results(rows, task)
        if all(isinstance(report.end, TaskOutcome) for report in reports):  # A failed writer lacks some stamps.
            require_one_computation((report.digests for report in reports), owner_count=self._routing.owner_count)
        return [report.end for report in reports]

    def _log_repeat(self, error: ExactlogError) -> None:
        _log.warning("writing batch %s of txnAppId %s again: %s", self._batch.version, self._options.txn_app_id, error)


def _write_task(
    rows: "Iterator[pa.RecordBatch]",
    *,
    options: WriteOptions,
    transaction: SinkTransaction,
    batch: BatchId,
    routing: "Routing | None",
) -> _WriterReport:
    """Write a task's rows. `routing` is None if they were routed before a shuffle."""
    from exactlog.pipeline.write.computations import Stamps  # noqa: PLC0415
    from exactlog.pipeline.write.routing import records_of  # noqa: PLC0415
    from exactlog.pipeline.write.running_task import first_attempt  # noqa: PLC0415  these need Spark

    stamps = Stamps()
    records = records_of(rows, stamps) if routing is None else routing.unshuffled(rows)
    end = run_task(options, transaction, batch, records, spread_from=first_attempt().number)
    return _WriterReport(end, stamps.digests())


def _check_arguments(txn_app_id: object, order_by: object, tasks_max: object) -> None:
    if not isinstance(txn_app_id, str):
        raise InvalidOptionError(f"txn_app_id must be a string, not {txn_app_id!r}")
    if isinstance(order_by, str):
        raise InvalidOptionError(f"order_by must be a list of columns, not {order_by!r}", hint=f"Pass [{order_by!r}].")
    if tasks_max is not None and (not isinstance(tasks_max, int) or tasks_max < 0):
        raise InvalidOptionError(f"tasks_max must be a positive integer or None, not {tasks_max!r}")


def _skip_if_written(df: "DataFrame", options: WriteOptions, batch: BatchId, progress: Mapping[str, Recorded]) -> bool:
    """Skip the batch and return True if every topic that it writes to already has it."""
    meets_stream = not batch.is_streamed and any(recorded.is_of_stream for recorded in progress.values())
    if not meets_stream and all(recorded.version < (batch.version or 0) for recorded in progress.values()):
        return False
    if options.topic is None:
        batch = replace(batch, row_counts={topic: count for topic, count in df.groupBy("topic").count().collect()})  # noqa: C416  rows
    elif not batch.is_streamed and options.topic in progress and progress[options.topic].has_count_of(batch.version):
        batch = replace(batch, row_counts={options.topic: df.count()})
    topics = {options.topic} if options.topic else set(batch.row_counts)
    check_not_of_stream(options, batch, progress, topics)
    skipped = {topic for topic in topics if is_recorded(options, batch, progress.get(topic))}
    check_input(options, batch, progress, skipped)
    claim_topics(df, options, batch, skipped)
    if skipped != topics or not (topics or batch.is_micro_batch):
        return False
    if batch.is_streamed:
        # A stateful operator commits its state only when its output is consumed, and Spark fails the query otherwise.
        df.write.format("noop").mode("append").save()
    _log.warning("%s", describe_skip(options, batch, progress, skipped or set(progress)))
    return True


async def _look_up(
    client: Client, *, options: WriteOptions, batch: BatchId
) -> tuple[dict[str, int], dict[str, Recorded]]:
    """Fetch the partition count of each likely target topic, and the sink's progress in each topic.

    Rows with a `topic` column can name any topic, but listing all takes long on a large broker. So after its first
    batch, a stream describes only the topics that it has written to. `Routing` gives any other topic to one task.
    """
    assert options.group_id is not None, "txnVersion requires txnAppId"
    counts = None if options.topic is None else {options.topic: await open_target(client, options.topic, options)}
    progress = parse_records(await client.list_committed_offsets(options.group_id))
    if counts is None:
        names = progress.keys() if progress and recent_batches(options, batch).has_written else None
        counts = {listed.name: listed.partition_count for listed in await client.list_topics(names=names)}
    return counts, progress
