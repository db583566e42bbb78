"""Upserts and loads on Spark, compared with Delta's MERGE, one core and Spark's Kafka connector.

An upsert creates a table from distinct keys in random order, and then applies updates of a fifth of them.
"""

import re
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from deltalake import DeltaTable
from pyspark.sql import DataFrame

from bench.harness.loads import create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, Side, seconds_of
from bench.harness.systems import new_folder, processor_ms
from bench.rows.spark import TUNED_SINK, TUNED_SOURCE, shared_spark, spark_broker, warmed_up
from demo.flight_table import fetch_archive, write_csv_files
from exactlog import pipeline
from exactlog.cli.main import main
from exactlog.pipeline.write.task_writer import commit_task
from exactlog.pipeline.write.write_options import WriteOptions
from tests.peers import PROJECT

_SCHEMA: Final = "n BIGINT, note STRING"
_PER_PROCESSOR: Final = "per_processor_second"
_UPDATED_EVERY: Final = 5
_OWN_DRIVER: Final = """
import sys
from exactlog.pipeline import export_delta, session
address, topic, target, schema = sys.argv[1:]
export_delta(session(), bootstrap=address, topics=[topic], target=target, schema=schema, flatten=True, upsert=True)
print(open("/proc/self/status").read())
"""

Upsert = Callable[[Session, str, Path], object]


def broker_address(session: Session) -> str:
    return spark_broker(session).address


def connector_options(session: Session) -> dict[str, str]:
    return {"kafka.bootstrap.servers": broker_address(session)}


def new_topic(session: Session) -> str:
    return create_topic(broker_address(session), partitions=4)


def require_records(address: str, topic: str, count: int) -> None:
    found = sum(map(len, pipeline.read_arrow(bootstrap=address, topics=[topic])))
    if found != count:
        raise MeasurementError(f"the topic has {found:,} records instead of {count:,}")


def _key_count(session: Session) -> int:
    return session.records(500_000, quick=5_000)


def _write_keys(session: Session, topic: str, numbers: range, *, n: int) -> None:
    keys = pa.array(np.random.default_rng(n).permutation(numbers)).cast(pa.string())
    values = pc.binary_join_element_wise(f'{{"n":{n},"note":"{"x" * 60}', keys, '"}', "")
    batches = pa.table({"key": keys, "value": values}).to_batches(10_000)
    commit_task(WriteOptions(bootstrap=broker_address(session), topic=topic), f"bench-{topic}", batches, spread_from=0)


def _require_table(target: Path, *, rows: int, updated: int) -> None:
    found = DeltaTable(target).to_pyarrow_dataset().to_table(columns=["n"])["n"]
    if (len(found), pc.sum(found).as_py()) != (rows, updated):
        raise MeasurementError(f"the table has {len(found):,} rows, of which {pc.sum(found)} are updated")


def _export_upsert(session: Session, topic: str, target: Path) -> None:
    pipeline.export_delta(
        shared_spark(session),
        bootstrap=broker_address(session),
        topics=[topic],
        target=target,
        schema=_SCHEMA,
        flatten=True,
        upsert=True,
    )


def _delta_merge(session: Session, topic: str, target: Path) -> None:
    def merge(records: DataFrame, batch_id: int) -> None:
        rank = "row_number() OVER (PARTITION BY key ORDER BY offset DESC) AS rank"
        ranked = records.selectExpr("*", f"from_json(string(value), '{_SCHEMA}') AS fields", rank)
        latest = ranked.where("rank = 1").select("fields.*", "key", "topic", "partition", "offset", "timestamp")
        if not batch_id:
            latest.write.format("delta").save(str(target))
            return
        latest.createOrReplaceTempView("latest")
        latest.sparkSession.sql(
            f"MERGE INTO delta.`{target}` AS stored USING latest ON stored.key = latest.key "
            "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT *"
        )

    options = {"kafka.bootstrap.servers": broker_address(session), "kafka.isolation.level": "read_committed"}
    source = (
        shared_spark(session).readStream.format("kafka").options(**options, **TUNED_SOURCE, startingOffsets="earliest")
    )
    query = source.load(subscribe=topic).writeStream.foreachBatch(merge).trigger(availableNow=True)
    query.start(checkpointLocation=str(target.with_name("checkpoint"))).awaitTermination()


def _upserting(upsert: Upsert, *, divisor: int = 1) -> Side:
    def run(session: Session, _seconds: float) -> Figures:
        keys = range(_key_count(session) // divisor)
        updated = keys[::_UPDATED_EVERY]
        topic = new_topic(session)
        target = new_folder() / "table"
        seconds = 0.0
        for n, numbers in enumerate((keys, updated)):
            _write_keys(session, topic, numbers, n=n)
            seconds += seconds_of(partial(upsert, session, topic, target))
        _require_table(target, rows=len(keys), updated=len(updated))
        return {VALUE: (len(keys) + len(updated)) / seconds, "seconds": seconds}

    return partial(warmed_up, run)


def _driver_peak(divisor: int, session: Session) -> Run:
    """Measure the Python process of a new driver. Its JVM is left out, because it is also the local executor."""

    def run(_seconds: float) -> Figures:
        keys = range(_key_count(session) // divisor)
        topic = new_topic(session)
        target = new_folder() / "table"
        _write_keys(session, topic, keys, n=0)
        command = [sys.executable, "-c", _OWN_DRIVER, broker_address(session), topic, str(target), _SCHEMA]
        (kib,) = re.findall(r"VmHWM:\s*(\d+)", subprocess.check_output(command, text=True))
        _require_table(target, rows=len(keys), updated=0)
        return {VALUE: int(kib) * 1024 / 1e6}

    return run


@cache
def _flight_files(count: int) -> Path:
    folder = new_folder()
    write_csv_files(fetch_archive(PROJECT / ".cache" / "nycflights13"), folder, count=count, file_count=16)
    return folder


def _flight_count(session: Session) -> int:
    return session.size(336_776, quick=2_000)


def _loaded(session: Session, _seconds: float, *, is_parallel: bool) -> Figures:
    count = _flight_count(session)
    topic = new_topic(session)
    command = [
        "-q",
        "-b",
        broker_address(session),
        "pipeline",
        "load",
        str(_flight_files(count)),
        topic,
        "--null",
        "NA",
    ]
    if is_parallel:
        command += ["--master", str(shared_spark(session).sparkContext.master)]
    with (new_folder() / "report.json").open("w") as report, redirect_stdout(report):
        began = time.process_time()
        seconds = seconds_of(partial(main, [*command, "--infer-numbers"]))
        processor_s = time.process_time() - began
    require_records(broker_address(session), topic, count)
    return {VALUE: count / seconds} | ({} if is_parallel else {_PER_PROCESSOR: count / processor_s})


def _loaded_by_spark(session: Session, _seconds: float) -> Figures:
    count = _flight_count(session)
    topic = new_topic(session)
    folder = _flight_files(count)
    spark = shared_spark(session)
    jvm: Any = spark._jvm  # noqa: SLF001  no public API has the process id
    pid = jvm.ProcessHandle.current().pid()
    began_ms = processor_ms(pid)
    rows = spark.read.csv(str(folder), header=True, inferSchema=True, nullValue="NA")
    values = rows.selectExpr("to_json(struct(*), map('ignoreNullFields', 'false')) AS value")
    values.write.format("kafka").options(**TUNED_SINK, **connector_options(session)).save(topic=topic)
    processor_s = (processor_ms(pid) - began_ms) / 1000
    require_records(broker_address(session), topic, count)
    return {VALUE: count / processor_s}


def warmed_side(run: Callable[..., Figures], **arguments: int) -> Side:
    return partial(warmed_up, partial(run, **arguments))


_UPSERT: Final = _upserting(_export_upsert)
_LOAD: Final = warmed_side(_loaded, is_parallel=False)
_TENTH: Final = "A tenth of the rows"

ROWS: Final = (
    Row(
        "spark-upsert-memory",
        "Peak memory of an upsert's Python driver",
        "MB",
        partial(_driver_peak, 1),
        partial(_driver_peak, 10),
        _TENTH,
        rounds_max=1,
        is_default=False,
    ),
    Row(
        "spark-upsert-rate",
        "Upsert of 600,000 rows into Delta, in two commits",
        "rows/s",
        _UPSERT,
        _upserting(_delta_merge),
        "`foreachBatch` with Delta's MERGE",
        rounds_max=2,
    ),
    Row(
        "spark-load",
        "Load of 16 CSV files, in processor time without the broker's, `flush.mode=none`",
        "rows/s",
        _LOAD,
        warmed_side(_loaded_by_spark),
        "Warm Spark that infers types, and the tuned Kafka sink",
        (_PER_PROCESSOR, VALUE),
        rounds_max=3,
    ),
    Row(
        "spark-parallel-load",
        "Load of 16 CSV files on all cores of a running Spark, `flush.mode=none`",
        "rows/s",
        warmed_side(_loaded, is_parallel=True),
        _LOAD,
        "One core, without Spark",
        rounds_max=2,
    ),
)
