"""The Spark step: exactly-once writes across a killed driver, time travel, and a Delta Lake export."""

import math
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from demo.delay_worker import delays_by_carrier
from demo.exactly_once import Sums, compare_sums, read_sums
from demo.exchange import TOPIC, create_topic
from demo.flight_table import Flight
from demo.served_broker import ServedBroker
from demo.story import DemoFailedError, Story
from demo.versions import Version
from demo.waiting import wait_until
from exactlog.core.model.errors import ExactlogError
from exactlog.demo.child_program import ChildProgram

SUMS_TOPIC: Final = "carrier-delays-of-spark"
SUMS_PARTITIONS: Final = 3
HOLD_AT: Final = 2
MICRO_BATCHES_MIN: Final = 3
"""Enough for one micro-batch before the replayed one and one after it. Each has a fixed cost of seconds."""
STAGES: Final = ("session", "streamed", "table", "as_of", "exported")
"""The keys that a complete run reports, in order."""


class SparkStage(NamedTuple):
    """The results of the Spark step."""

    batches: int
    batches_replayed: int
    as_of_records: int
    exported_rows: int
    delta_version: int


class RunningSpark(ChildProgram):
    """The Spark driver process and what it has reported.

    Attributes:
        batches: the ids of the micro-batches that it has written.
    """

    def __init__(self, broker: ServedBroker, data: Path, folder: Path, *, options: Sequence[str]) -> None:
        self.batches: list[int] = []
        locations = [broker.address, str(data), TOPIC, SUMS_TOPIC, str(folder)]
        super().__init__("demo.spark_program", [*locations, *options], log=broker.log.with_name("spark.log"))

    def on_report(self, reported: dict[str, Any]) -> None:
        """Record a progress report."""
        if "batch" in reported:
            self.batches.append(reported["batch"])


def spark_unavailable_reason() -> str | None:
    """Return the reason why Spark cannot run here, or None if it can."""
    from exactlog.pipeline.spark.spark_requirements import (  # noqa: PLC0415  looks for extras
        require_java,
        require_lakehouse,
        require_spark,
    )

    try:
        require_java()
        require_spark()
        require_lakehouse()
    except ExactlogError as error:
        return f"{error}. {error.hint}"
    return None


def run_spark(
    story: Story, broker: ServedBroker, data: Path, flights: Sequence[Flight], *, folder: Path, as_of: Version
) -> SparkStage:
    """Run the Spark step and check its results against direct computations.

    Raises:
        DemoFailedError: a check failed.
    """
    create_topic(broker, SUMS_TOPIC, partitions=SUMS_PARTITIONS)
    work = folder / "spark"
    work.mkdir()
    batch = ["--batch", str(math.ceil(len(flights) / MICRO_BATCHES_MIN))]
    killed = _stream_and_kill(story, broker, data, work, options=batch)
    progress = story.progress("Spark stages finished:", total=len(STAGES))
    spark = RunningSpark(broker, data, work, options=[*batch, "--as-of", str(as_of.number)])
    try:
        wait_until(
            lambda: spark.has_ended,
            "Spark to finish",
            lambda: progress.reached(sum(stage in spark.reported for stage in STAGES)),
        )
    finally:
        spark.stop()
    if "exported" not in spark.reported:
        raise DemoFailedError("the Spark driver exited before it finished")
    progress.done(len(STAGES))
    replayed = len(set(spark.batches) & set(killed))
    story.detail(f"restarted: Spark replayed micro-batch {killed[-1]}, the sink skipped it, and the stream finished")
    sums, _ = read_sums(broker, SUMS_TOPIC, partitions=SUMS_PARTITIONS)
    expected = delays_by_carrier(flight.value for flight in flights)
    compare_sums(story, sums, expected)
    _check_as_of(story, spark.reported, as_of)
    _check_export(story, work / "delta", spark.reported, expected)
    batches = len({*killed, *spark.batches})
    return SparkStage(
        batches, replayed, spark.reported["as_of"], spark.reported["exported"], spark.reported["delta_version"]
    )


def _stream_and_kill(
    story: Story, broker: ServedBroker, data: Path, work: Path, *, options: Sequence[str]
) -> list[int]:
    """Kill the first driver between writing a micro-batch and checkpointing it. Return the written batch ids."""
    began = time.monotonic()
    progress = story.progress("micro-batches written:", total=HOLD_AT)
    spark = RunningSpark(broker, data, work, options=[*options, "--hold-at", str(HOLD_AT)])
    try:
        wait_until(
            lambda: len(spark.batches) >= HOLD_AT or spark.has_ended,
            "Spark's first micro-batches",
            lambda: progress.reached(len(spark.batches)),
        )
    finally:
        spark.kill()
    if len(spark.batches) < HOLD_AT:
        raise DemoFailedError("the Spark driver exited unexpectedly")
    progress.done(HOLD_AT)
    story.detail(
        f"Spark {spark.reported['session']} streamed the log and wrote {len(spark.batches)} micro-batches of "
        f"sums in {time.monotonic() - began:.0f} s"
    )
    story.detail("kill -9 of the driver: the last micro-batch is committed to the log but not to Spark's checkpoint")
    return spark.batches


def _check_as_of(story: Story, reported: dict[str, Any], as_of: Version) -> None:
    if reported["as_of"] != as_of.end_offset:
        raise DemoFailedError(f"version {as_of.number} has {as_of.end_offset:,} records, but Spark reported {reported}")
    story.detail(
        f'spark.read.format("exactlog").option("versionAsOf", {as_of.number}): {reported["as_of"]:,} of the '
        f"{reported['table']:,} records of partition 0"
    )


def _check_export(story: Story, target: Path, reported: dict[str, Any], expected: Sums) -> None:
    """Open the Delta table without Spark and check its sums."""
    from deltalake import DeltaTable  # noqa: PLC0415  an extra

    rows = DeltaTable(target).to_pyarrow_dataset().to_table(columns=["value"]).column("value")
    found: Sums = {}
    for chunk in rows.chunks:
        for carrier, delay in zip(
            chunk.field("carrier").to_pylist(), chunk.field("arr_delay").to_pylist(), strict=True
        ):
            sums = found.setdefault(carrier, {"flights": 0, "arrived": 0, "minutes": 0})
            sums["flights"] += 1
            if delay is not None:
                sums["arrived"] += 1
                sums["minutes"] += delay
    if found != expected or reported["exported"] != len(rows):
        raise DemoFailedError("the Delta table differs from the log")
    story.detail(f"exported {len(rows):,} rows to Delta Lake; read without Spark, they give the same sums")
