"""The few rows that the README and the chart show, named for a reader who does not know the benchmarks.

Neither list has a row whose ratio mostly measures a client's retry backoff, such as `txn-one-*` or `txn-workers-*`.
Nor do they have `txn-commit-p99`, because Kafka responds to a commit before it writes the markers. Its next transaction
waits for them instead, so only whole transactions compare like with like.
"""

from typing import Final

from bench.harness.report import Caption

_KAFKA: Final = "Kafka, which does not sync"
_SYNCED_KAFKA: Final = "Kafka, set to sync"
_SAME_KAFKA: Final = "The same measurement of Kafka"
_CONNECTOR: Final = "Spark's Kafka connector"
_SAME_BROKER: Final = "on the same exactlog broker"

HEADLINES: Final = {
    "txn-interpreted": Caption(
        "Transactions of one record each, by 200 Go clients, **plain installation**",
        f"{_KAFKA}. All clients retry after 1 ms",
    ),
    "txn-many-2-default": Caption(
        "The same transactions, **compiled broker**",
        _SAME_KAFKA,
        p99_work="Time within which 99% of those transactions finish (less is better)",
    ),
    "txn-broker-time": Caption("The broker's processor time for each (less is better), compiled broker", _SAME_KAFKA),
    "produce-synced": Caption(
        "Batched writes of 1 KiB records by one Go client, **both sides sync**, compiled broker", _SYNCED_KAFKA
    ),
    "produce-default": Caption("The same writes with **each side's defaults**, so only exactlog syncs", _KAFKA),
    "consume": Caption("Reads of 1 KiB records by one Go client, compiled broker", "Kafka"),
    "processor-quix": Caption(
        "Orders billed by a typed `Processor`, up to 10,000 in each transaction, compiled broker",
        f"Quix Streams, exactly once, {_SAME_BROKER}",
    ),
    "processor": Caption(
        "The same orders and `Processor`",
        f"A hand-written Python loop with 10,000 in each, {_SAME_BROKER}",
    ),
    "processor-batch-copy-quix": Caption(
        "Orders billed into PostgreSQL by a batch handler with COPY, compiled broker",
        "Quix Streams, which can repeat them",
    ),
    "spark-typed": Caption("JSON records read into columns in Spark, compiled broker", f"{_CONNECTOR}, {_SAME_BROKER}"),
    "spark-export-rate": Caption(
        "JSON records exported to Delta Lake in Spark, compiled broker",
        f"{_CONNECTOR} and Delta Lake's own writer, {_SAME_BROKER}",
    ),
}
"""The rows that the README repeats, if they have a published figure."""

BARS: Final = {
    "txn-interpreted": Caption("Transactions, plain installation", _KAFKA),
    "txn-many-2-default": Caption("Transactions, compiled", _KAFKA),
    "produce-default": Caption("Writes of 1 KiB records", _KAFKA),
    "produce-synced": Caption("Writes of 1 KiB records", _SYNCED_KAFKA),
    "consume": Caption("Reads of 1 KiB records", "Kafka"),
    "processor": Caption("Billing with Processor", "your own transaction loop"),
    "commands-concurrent-cached": Caption("Updates of 48 entities at once", "eventsourcing on PostgreSQL"),
    "saves-embedded": Caption("Saves of eventsourcing on exactlog", "eventsourcing on SQLite"),
    "spark-typed": Caption("Reads of JSON in Spark", _CONNECTOR),
    "spark-sink-rate": Caption("Exactly-once writes in Spark", f"{_CONNECTOR}, at least once"),
}
"""The rates in the chart. A caption must fit the width of a phone."""
