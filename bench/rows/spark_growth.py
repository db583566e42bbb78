"""Costs that must not grow with a topic: a read of its newest rows, and the driver's memory in a join."""

import re
import statistics
import subprocess
import sys
import time
from functools import cache, partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from bench.harness.loads import create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, latencies_ms
from bench.harness.systems import new_folder
from bench.rows.spark import spark_broker
from exactlog.pipeline import read_arrow
from exactlog.pipeline.write.task_writer import commit_task
from exactlog.pipeline.write.write_options import WriteOptions
from tests.peers.spark_cluster import SparkCluster

_NEWEST: Final = 100
_CUSTOMERS: Final = 5_000
_START_MS: Final = time.time_ns() // 10**6 - 3_600_000
_JOINING_DRIVER: Final = f"""
import os, sys
from exactlog.pipeline import export_delta, session
master, address, topic, target = sys.argv[1:]
os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
spark = session(master, config={{"spark.executor.memory": "700m", "spark.cores.max": "1"}})
spark.range({_CUSTOMERS}).selectExpr("id AS customer", "string(id) AS name").createTempView("customers")
query = "SELECT customer, name, note FROM records JOIN customers USING (customer)"
source = {{"bootstrap": address, "topics": [topic], "schema": "customer BIGINT, note STRING", "flatten": True}}
print(export_delta(spark, **source, target=target, transform=query).rows)
for process in ("self", spark.sparkContext._gateway.proc.pid):
    print(open(f"/proc/{{process}}/status").read())
"""


@cache
def _orders(session: Session, divisor: int) -> tuple[str, int]:
    """Return a topic with one order of 200 bytes in each millisecond, and their number."""
    address = spark_broker(session).address
    count = session.records(1_000_000, quick=20_000) // divisor
    topic = create_topic(address, partitions=2)
    numbers = np.arange(count)
    customers = pa.array(numbers % _CUSTOMERS).cast(pa.string())
    values = pc.binary_join_element_wise('{"customer":', customers, f',"note":"{"x" * 175}"}}', "")
    times = pa.array(_START_MS + numbers, pa.timestamp("ms", "UTC"))
    orders = pa.table({"key": customers, "value": values, "timestamp": times})
    for batch in orders.to_batches(5_000):  # Both sizes then end with equal record batches.
        commit_task(WriteOptions(bootstrap=address, topic=topic), f"bench-{topic}", [batch], spread_from=0)
    return topic, count


def _newest_rows(session: Session, *, divisor: int, reads_directory: bool) -> Run:
    broker = spark_broker(session)
    topic, count = _orders(session, divisor)
    path = broker.ready["data_dir"] if reads_directory else None
    bootstrap = None if reads_directory else broker.address

    def read() -> None:
        since = _START_MS + count - _NEWEST
        rows = read_arrow(path=path, bootstrap=bootstrap, topics=[topic], columns=["customer"], since=since).read_all()
        if len(rows) != _NEWEST:
            raise MeasurementError(f"the read returned {len(rows):,} rows instead of {_NEWEST}")

    read()
    return lambda seconds: {VALUE: statistics.median(latencies_ms(read, seconds))}


def _join_memory(session: Session, *, divisor: int) -> Run:
    """Measure a new driver's JVM and Python together. On a cluster, the executor is another process."""
    topic, count = _orders(session, divisor)

    def run(_seconds: float) -> Figures:
        folder = new_folder()
        with SparkCluster(folder) as cluster:
            arguments = [cluster.url, spark_broker(session).address, topic, str(folder / "table")]
            printed = subprocess.check_output([sys.executable, "-c", _JOINING_DRIVER, *arguments], text=True)
        if (rows := int(printed.split()[0])) != count:
            raise MeasurementError(f"the table has {rows:,} rows instead of {count:,}")
        return {VALUE: sum(map(int, re.findall(r"VmHWM:\s*(\d+)", printed))) * 1024 / 1e6}

    return run


_TENTH: Final = "A tenth of the rows"

ROWS: Final = (
    *(
        Row(
            f"spark-newest-{source}",
            f"`read_arrow` of the newest 100 of a million rows, from a {source}, `flush.mode=none`",
            "ms",
            partial(_newest_rows, divisor=1, reads_directory=source == "directory"),
            partial(_newest_rows, divisor=10, reads_directory=source == "directory"),
            _TENTH,
            is_default=False,
        )
        for source in ("broker", "directory")
    ),
    Row(
        "spark-join-memory",
        "Peak memory of the driver of an export that joins a million rows, on a cluster",
        "MB",
        partial(_join_memory, divisor=1),
        partial(_join_memory, divisor=10),
        _TENTH,
        rounds_max=1,
        timeout_s=600,
        is_default=False,
    ),
)
