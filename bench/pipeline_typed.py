"""The typed section of `bench.pipeline`: `valueSchema` against Spark's Kafka source with `from_json`.

Both read the flights from one broker with the same options. The query uses all 19 fields, and neither side prunes the
log's columns by hand. The runs alternate, after a warm-up of each.
"""

import os
import re
import statistics
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import pyarrow as pa
from pyspark.sql import functions as sf

from demo.exchange import create_topic
from demo.flight_table import TEXT_COLUMNS, Flight, fetch_archive, read_flights
from demo.served_broker import ServedBroker
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.jobs.load import load_records
from tests.peers import PROJECT

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

FACTOR: Final = 10
_DISTINCT_FLIGHTS: Final = 50_000


def measure_typed(spark: "SparkSession", broker: ServedBroker, *, records: int, repeat: int) -> dict[str, list[float]]:
    """Measure both sources on `records` rows, and ours also on a tenth of them."""
    fields, few = fill_topics(broker, records), records // FACTOR

    def run(source: str, topic: str) -> tuple[float, tuple[int, ...]]:
        return _time_query(spark, source, broker.address, topic, fields)

    small = [run("exactlog", "few")[0] for _ in range(repeat + 1)][1:]
    small_peak = task_peak_mb()
    ours, theirs, peaks = [], [], []
    for _ in range(repeat + 1):
        our_seconds, our_sums = run("exactlog", "many")
        peaks.append(task_peak_mb())  # Read it now, because Spark stops idle workers after a minute.
        their_seconds, their_sums = run("kafka", "many")
        if our_sums != their_sums or our_sums[0] != records:
            raise RuntimeError(f"the sources disagree on {records:,} records: {our_sums} and {their_sums}")
        ours.append(our_seconds)
        theirs.append(their_seconds)
    ours, theirs = ours[1:], theirs[1:]
    return {
        "typed read, rows/s": [records / seconds for seconds in ours],
        "Spark's Kafka source with from_json, rows/s": [records / seconds for seconds in theirs],
        "typed read, percent of that (aim: at least 150)": [100 * statistics.median(theirs) / statistics.median(ours)],
        f"time for {records:,} rows over time for {few:,} (aim: at most 12)": [
            statistics.median(ours) / statistics.median(small)
        ],
        f"peak memory of a task at {few:,} rows, MB": [small_peak],
        f"peak memory of a task at {records:,} rows, MB": [max(peaks)],
    }


def fill_topics(broker: ServedBroker, records: int) -> list[str]:
    """Write `records` flights to the topic `many` and a tenth of them to `few`. Return the names of their fields."""
    flights = read_flights(fetch_archive(PROJECT / ".cache" / "nycflights13"), count=min(records, _DISTINCT_FLIGHTS))
    for topic, count in (("few", records // FACTOR), ("many", records)):
        _fill(broker, topic, flights, count)
    return list(msgspec.json.decode(flights[0].value))


def schema_of(fields: Sequence[str]) -> str:
    return ", ".join(f"{name} {'STRING' if name in TEXT_COLUMNS else 'INT'}" for name in fields)


def _fill(broker: ServedBroker, topic: str, flights: Sequence[Flight], count: int) -> None:
    create_topic(broker, topic, partitions=os.cpu_count() or 1)
    table = pa.table({"key": [flight.key for flight in flights], "value": [flight.value for flight in flights]})
    copies = islice(cycle([table]), -(-count // len(flights)))
    batches = pa.concat_tables(copies).slice(0, count).to_batches(10_000)
    load_records(batches, connection=Connection(broker.address), topic=topic, name=topic, contents=topic)


def _time_query(
    spark: "SparkSession", source: str, address: str, topic: str, fields: Sequence[str]
) -> tuple[float, tuple[int, ...]]:
    """Return the seconds from `load` to the result, and the result."""
    schema = schema_of(fields)
    options = {"kafka.bootstrap.servers": address, "kafka.isolation.level": "read_committed", "subscribe": topic}
    began = time.monotonic()
    reader = spark.read.format(source).options(**options)
    if source == "kafka":
        rows = reader.load().select(sf.from_json(sf.col("value").cast("string"), schema).alias("row")).select("row.*")
    else:
        rows = reader.option("valueSchema", schema).load()
    sums = (f"sum(octet_length({name}))" if name in TEXT_COLUMNS else f"sum({name})" for name in fields)
    (result,) = rows.selectExpr("count(*)", *sums).collect()
    return time.monotonic() - began, tuple(result)


def task_peak_mb(pid: int | None = None) -> float:
    """Return the highest resident memory that any Python worker below a process has had."""
    process, peaks = Path(f"/proc/{pid or os.getpid()}"), [0.0]
    with suppress(OSError):  # The process has exited.
        if b"pyspark.daemon" in (process / "cmdline").read_bytes():
            peaks += (int(kib) * 1024 / 1e6 for kib in re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text()))
        children = subprocess.run(["pgrep", "-P", process.name], capture_output=True, text=True, check=False).stdout
        peaks += (task_peak_mb(int(child)) for child in children.split())
    return max(peaks)
