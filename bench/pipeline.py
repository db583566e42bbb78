"""Benchmark the Spark data source against Spark's own sources: rows per second, micro-batch latency and memory.

It uses one session, one broker and a topic with two partitions. Each read is repeated after one warm-up run. --markdown
writes the results to bench/RESULTS.md. --typed runs the section on typed reads instead, in under four minutes,
--export the one on typed exports, in under two, and --registry the one on Avro and Protobuf, in under two.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.pipeline_export import DELTA_CONFIG, measure_export
from bench.pipeline_typed import measure_registry, measure_typed
from bench.quantiles import last_quantile
from bench.report import Table, cell, describe_machine, put_table
from bench.run import PAGE
from demo.ports import reserve_ports
from demo.served_broker import ServedBroker
from exactlog.pipeline import session, write_exactly_once
from tests.peers import PROJECT, PeerMissingError
from tests.peers.go_programs import build_go_program

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

TOPIC: Final = "bench"
PARTITIONS: Final = 2
RECORDS: Final = 1_000_000
RECORDS_WRITTEN: Final = 200_000
VALUE_BYTES: Final = 100
STREAM_SECONDS: Final = 30
RECORDS_BETWEEN: Final = 0.02  # seconds, or 50 records per second
TYPED_RECORDS: Final = 2_000_000
FULL_JIT: Final = {"spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=4"}
"""Spark's own sources run in the JVM, so they need the optimizing compiler that `session` omits on two cores."""
COUNTED: Final = "count(value) AS records, sum(length(value)) AS bytes"

Rows = dict[str, list[float]]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--repeat", type=int, default=3, metavar="N", help="repetitions (default 3)")
    parser.add_argument(
        "--records", type=int, metavar="N", help=f"records to read (default {RECORDS:,}, or {TYPED_RECORDS:,} typed)"
    )
    section = parser.add_mutually_exclusive_group()
    section.add_argument("--typed", action="store_true", help="compare valueSchema with from_json")
    section.add_argument(
        "--export", action="store_true", help="compare a typed export with from_json and Delta's writer"
    )
    section.add_argument("--registry", action="store_true", help="compare typed reads of Avro and Protobuf with JSON")
    parser.add_argument("--markdown", action="store_true", help=f"write the table into {PAGE.relative_to(PROJECT)}")
    arguments = parser.parse_args()
    jars = sorted((PROJECT / ".cache" / "spark-jars").glob("*.jar"))
    arguments.records = arguments.records or (TYPED_RECORDS if arguments.typed else RECORDS)
    try:
        is_section = arguments.typed or arguments.export or arguments.registry
        loadgen = None if is_section else build_go_program(PROJECT / "bench" / "loadgen")
    except PeerMissingError as missing:
        print(f"bench: {missing}", file=sys.stderr)
        return 1
    if not jars:
        print("bench: Spark's Kafka connector is missing; run make spark-jars", file=sys.stderr)
        return 1
    measured: Rows = defaultdict(list)
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
        if loadgen is None:
            measured |= measure_typed_section(Path(folder), jars, arguments)
        else:
            measure(Path(folder), loadgen, jars, measured, arguments)
    machine = describe_machine()
    table = markdown(measured)
    print(table)
    if arguments.markdown:
        sections = {"typed": Table.PIPELINE_TYPED, "export": Table.PIPELINE_EXPORT, "registry": Table.PIPELINE_REGISTRY}
        name = next((each for flag, each in sections.items() if getattr(arguments, flag)), Table.PIPELINE)
        put_table(PAGE, table, table=name, machine=machine, repetitions=arguments.repeat)
    return 0


def measure_typed_section(folder: Path, jars: list[Path], arguments: argparse.Namespace) -> Rows:
    config = FULL_JIT | (DELTA_CONFIG if arguments.export else {})
    options, (port,) = ["--flush-mode", "none"], reserve_ports(1)
    if arguments.registry:
        options += ["--http-port", str(port), "--set", "schema.registry.enable=true"]
    with (
        ServedBroker(folder / "data", log=folder / "broker.log", options=options) as broker,
        session(f"local[{os.cpu_count()}]", app_name="bench", config=config, jars=jars) as spark,
    ):
        if arguments.registry:
            url = f"http://127.0.0.1:{port}"
            return measure_registry(spark, broker, url, records=arguments.records, repeat=arguments.repeat)
        if arguments.export:
            return measure_export(spark, broker, records=arguments.records, repeat=arguments.repeat, folder=folder)
        return measure_typed(spark, broker, records=arguments.records, repeat=arguments.repeat)


def measure(folder: Path, loadgen: Path, jars: list[Path], measured: Rows, arguments: argparse.Namespace) -> None:
    """Run all cases in one Spark session with one broker."""
    options = ["--flush-mode", "none"]
    with ServedBroker(folder / "data", log=folder / "broker.log", options=options) as broker:
        load = [
            "-topic",
            TOPIC,
            "-partitions",
            str(PARTITIONS),
            "-n",
            str(arguments.records),
            "-size",
            str(VALUE_BYTES),
        ]
        subprocess.run([loadgen, "produce", "-broker", broker.address, *load], check=True, capture_output=True)
        spark = session(f"local[{os.cpu_count()}]", app_name="bench", config=FULL_JIT, jars=jars)
        parquet = str(folder / "parquet")
        read_path(spark, folder).write.parquet(parquet)
        ways: dict[str, Callable[[], DataFrame]] = {
            "data source, from the directory": lambda: read_path(spark, folder),
            "data source, from the directory, all columns": lambda: read_path(spark, folder, schema=None),
            "data source, from the broker": lambda: read_broker(spark, broker.address),
            "Spark's Kafka source, from the broker": lambda: read_kafka(spark, broker.address),
            "Parquet": lambda: spark.read.parquet(parquet),
        }
        for repetition in range(arguments.repeat + 1):
            for name, read in ways.items():
                seconds = time_reading(read, expected=arguments.records)
                if repetition:
                    measured[f"{name}, rows/s"].append(arguments.records / seconds)
            rows = spark.read.parquet(parquet).limit(RECORDS_WRITTEN).cache()
            rows.count()
            began = time.monotonic()
            write_exactly_once(
                rows, bootstrap=broker.address, topic="written", txn_app_id="bench", txn_version=repetition
            )
            if repetition:
                measured["exactly-once sink, rows/s"].append(RECORDS_WRITTEN / (time.monotonic() - began))
        delays = time_stream(spark, broker, folder)
        measured["record to micro-batch, P50, ms"].append(statistics.median(delays))
        measured["record to micro-batch, P95, ms"].append(last_quantile(delays, n=20))
        measured["resident, Spark and its workers, MB"].append(resident_of_family(os.getpid()))
        spark.stop()


def read_path(spark: "SparkSession", folder: Path, *, schema: str | None = "value BINARY") -> "DataFrame":
    """Read the running broker's data directory with the exactlog data source."""
    reader = spark.read.format("exactlog").option("path", str(folder / "data")).option("topics", TOPIC)
    return (reader if schema is None else reader.schema(schema)).load()


def read_broker(spark: "SparkSession", address: str) -> "DataFrame":
    """Read over the Kafka protocol with the exactlog data source."""
    reader = spark.read.format("exactlog").option("bootstrap", address).option("topics", TOPIC)
    return reader.schema("value BINARY").load()


def read_kafka(spark: "SparkSession", address: str) -> "DataFrame":
    """Read with Spark's Kafka source."""
    reader = spark.read.format("kafka").option("kafka.bootstrap.servers", address).option("subscribe", TOPIC)
    return reader.option("kafka.isolation.level", "read_committed").load()


def time_reading(read: "Callable[[], DataFrame]", *, expected: int) -> float:
    """Return the seconds taken to count the records and their bytes.

    Raises:
        RuntimeError: the counts are wrong.
    """
    began = time.monotonic()
    (counted,) = read().selectExpr(*COUNTED.split(", ")).collect()
    seconds = time.monotonic() - began
    if (counted.records, counted.bytes) != (expected, expected * VALUE_BYTES):
        raise RuntimeError(f"got {counted}, expected {expected:,} records")
    return seconds


def time_stream(spark: "SparkSession", broker: ServedBroker, folder: Path) -> list[float]:
    """Return each record's latency from producer to micro-batch in ms, at 50 records per second."""
    topic = "stream"
    delays: list[float] = []
    is_over = threading.Event()
    writer = threading.Thread(target=write_times, args=(broker.address, topic, is_over))
    writer.start()
    time.sleep(1)

    def note(rows: "DataFrame", _batch: int) -> None:
        written = [float(row.value) for row in rows.selectExpr("cast(value AS STRING) AS value").collect()]
        now_ms = time.time() * 1000
        delays.extend(now_ms - each for each in written)

    source = spark.readStream.format("exactlog").option("path", str(folder / "data")).option("topics", topic)
    stream = source.option("startingVersion", "latest").schema("value BINARY").load().writeStream.foreachBatch(note)
    query = stream.option("checkpointLocation", str(folder / "checkpoint")).start()
    time.sleep(STREAM_SECONDS)
    is_over.set()
    writer.join()
    time.sleep(1)
    query.stop()
    return delays[len(delays) // 5 :]


def write_times(address: str, topic: str, is_over: threading.Event) -> None:
    """Write 50 records per second, each containing its send time."""
    from confluent_kafka import Producer  # noqa: PLC0415  needed only here

    producer = Producer({"bootstrap.servers": address, "linger.ms": 0})
    while not is_over.wait(RECORDS_BETWEEN):
        producer.produce(topic, str(time.time() * 1000).encode())
        producer.poll(0)
    producer.flush()


def resident_of_family(pid: int) -> float:
    """Return the resident memory of a process tree in MB. Shared pages count once per process."""
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, text=True, check=False).stdout.split()
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except OSError:  # the process has exited
        pages = 0
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6 + sum(resident_of_family(int(child)) for child in children)


def markdown(measured: Rows) -> str:
    lines = [f"| {name} | {cell(statistics.median(numbers), None)} |" for name, numbers in measured.items()]
    return "\n".join(["|  |  |", "| --- | ---: |", *lines])


if __name__ == "__main__":
    sys.exit(main())
