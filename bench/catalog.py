"""The list of all rows, in the order in which they run and are reported."""

from typing import Final

from bench import (
    application_test,
    backup,
    baseline,
    broker,
    cluster,
    commands,
    compaction,
    console,
    crowds,
    delta_log_size,
    failover,
    fetch_cost,
    footprint,
    http,
    large_broker,
    partition_age,
    processor,
    projection_workers,
    projections,
    replication,
    saves,
    schema_ids,
    security,
    soak,
    spark,
    spark_growth,
    spark_writes,
    stalls,
    table_age,
    updates,
    upsert_costs,
    wal,
)
from bench.rows import Section

SECTIONS: Final = (
    Section("Broker", broker.ROWS),
    Section("Broker", footprint.ROWS),
    Section("Broker", baseline.ROWS),
    Section("Broker", fetch_cost.ROWS),
    Section("Broker", crowds.ROWS),
    Section("Libraries", application_test.ROWS),
    Section("Libraries", processor.ROWS),
    Section("Libraries", saves.ROWS),
    Section("Libraries", commands.ROWS),
    Section("Libraries", updates.ROWS),
    Section("Libraries", projections.ROWS),
    Section("Libraries", projection_workers.ROWS),
    Section("Libraries", replication.ROWS),
    Section("Libraries", wal.ROWS),
    Section("Cost of features", schema_ids.ROWS),
    Section("Cost of features", security.ROWS),
    Section("Cost of features", backup.ROWS),
    Section("Cost of features", compaction.ROWS),
    Section("Cost of features", partition_age.ROWS),
    Section("HTTP", http.ROWS),
    Section("HTTP", console.ROWS),
    Section("Pauses", large_broker.ROWS),
    Section("Pauses", stalls.ROWS),
    Section("Pauses", soak.ROWS),
    Section("Cluster", cluster.ROWS),
    Section("Cluster", failover.ROWS),
    Section("Spark", table_age.ROWS),
    Section("Spark", delta_log_size.ROWS),
    Section("Spark", spark_growth.ROWS),
    Section("Spark", upsert_costs.ROWS),
    Section("Spark", (*spark.ROWS, *spark_writes.ROWS)),  # last, because its JVM lives until this process ends
)
ROWS: Final = tuple(row for section in SECTIONS for row in section.rows)
HEADLINES: Final = (
    "startup",
    "txn-many-2-default",
    "txn-commit-p99",
    "produce-default",
    "consume",
    "saves-embedded",
    "spark-typed",
    "spark-sink-rate",
)
"""The rows that the README repeats, if they have a published figure."""
TARGETS: Final = {
    "txn-many-2-default": "10,000 transactions a second",
    "txn-commit-p99": "A commit P99 below 50 ms",
    "memory-open": "Less than 100 MB",
    "cluster-open-librdkafka": "A failover within 5 s",
    "cluster-open-franz-go": "A failover within 5 s",
}
"""The rows that the page Performance shows beside the targets for transactions."""
