"""Send 336,776 real flights through a broker that is killed halfway, and read each one back exactly once.

Run by `make demo`. It ends with a summary and a `DEMO OK {json}` line, or with an error and a non-zero exit code.
"""

import argparse
import json
import os
import shlex
import shutil
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from demo import journal_flights, wal_flights
from demo.backup_stage import backup_options, lose_and_restore
from demo.exactly_once import SUMS_TOPIC, ExactlyOnce, sum_up_exactly_once
from demo.exchange import PARTITIONS, TOPIC, Crash, Sender, create_topic, read_back
from demo.flight_table import Flight
from demo.group_reading import GroupReading, read_as_group
from demo.preparation import load_flights, temporary_folder
from demo.served_broker import EXACTLOG, ServedBroker
from demo.spark_stage import SparkStage, run_spark, spark_unavailable_reason
from demo.story import DemoFailedError, Story, run_to_end
from demo.versions import Version, append_expecting, audit, read_as_of, versions_of
from exactlog.demo.counts import Comparison, compare

SHOWN_PARTITION = 0
SEATS = "seats"
EXIT_CONFLICT = 4
FLIGHTS_MIN = 1_000
SHORT_STEP_FLIGHTS = 20_000


class TimeTravel(NamedTuple):
    """The result of reading one partition at an earlier version."""

    versions: int
    version: int
    records: int


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the broker's data directory at this path")
    parser.add_argument(
        "--flights", type=int, metavar="N", help=f"use only the first N flights (at least {FLIGHTS_MIN})"
    )
    parser.add_argument("--no-spark", action="store_true", help="skip the Spark step")
    arguments = parser.parse_args()
    if arguments.flights is not None and arguments.flights < FLIGHTS_MIN:
        parser.error(f"--flights must be at least {FLIGHTS_MIN}")
    return run_to_end(
        partial(run_and_keep, keep=arguments.keep, flight_count=arguments.flights, with_spark=not arguments.no_spark)
    )


def run_and_keep(story: Story, *, keep: Path | None, flight_count: int | None, with_spark: bool) -> dict[str, Any]:
    """Run the demo in a temporary folder, and move the data directory to `keep` if that is given.

    Raises:
        DemoFailedError: a check failed, or `keep` already exists.
    """
    require_new_path(keep)
    with temporary_folder(story) as folder:
        summary = run(story, folder=folder, flight_count=flight_count, with_spark=with_spark)
        if keep is not None:
            shutil.move(folder / "data", keep)
    story.advise(*how_to_explore(keep))
    return summary


def how_to_explore(keep: Path | None) -> Iterator[str]:
    """Yield the lines that say how to keep the data, and how to open it in the console."""
    if keep is None:
        keep = Path("flights-data")
        yield "The data was deleted. To keep it and browse it, run:"
        yield f"   make demo ARGS='--keep {keep}'"
    else:
        yield f"The data directory is in {keep}. To browse it, run:"
    yield "   " + shlex.join([os.path.relpath(EXACTLOG), "serve", "--data-dir", str(keep), "--http-port", "8080"])
    yield f"The console then shows the committed and aborted sums at http://127.0.0.1:8080/topics/{SUMS_TOPIC}"


def run(story: Story, *, folder: Path, flight_count: int | None, with_spark: bool) -> dict[str, Any]:
    """Run the demo in an empty folder and return its results.

    Raises:
        DemoFailedError: a check failed.
    """
    story.title("exactlog: real flights, an ordinary Kafka client, and a broker that is killed halfway.")
    flights = load_flights(story, count=flight_count)
    with ServedBroker(folder / "data", log=folder / "broker.log", options=backup_options(folder)) as broker:
        serve(story, broker)
        crash = send_through_a_crash(story, broker, flights)
        partitions, comparison = read_back_and_compare(story, broker, flights)
        reading = read_by_group(story, broker, partitions, folder=folder)
        sums = sum_up(story, broker, flights)
        travel = travel_in_time(story, folder / "data", partitions[SHOWN_PARTITION])
        conflicts = expect_versions(story, broker)
        verified = verify(story, folder / "data", records=len(flights))
        replayed = wal_flights.run_briefly(story, broker, flights[:SHORT_STEP_FLIGHTS], folder=folder)
        aircraft = journal_flights.run_briefly(story, broker, flights[:SHORT_STEP_FLIGHTS], folder=folder)
        spark = read_with_spark(story, broker, flights, folder=folder) if with_spark else None
        cut = restore(story, broker, folder=folder)
    story.summarize(
        "Broker killed",
        f"{len(flights):,} flights read back: {comparison.duplicates} duplicates, {comparison.missing} missing",
    )
    story.summarize("Consumer killed", f"the other group member took over in {reading.away_seconds:.1f} s; none missed")
    story.summarize(
        "Transactions",
        f"{sums.transactions:,} committed across {sums.worker_kills} worker kills and a broker kill; sums exact",
    )
    story.summarize(
        "Time travel", f"version {travel.version} of a partition returned its first {travel.records:,} records"
    )
    story.summarize("Write conflict", "of two appends that expected the same version, one was rejected")
    story.summarize("Verification", f"{verified:,} batches checked; none corrupt")
    story.summarize("Write-ahead log", f"{replayed:,} entries replayed after a killed writer; no acknowledged one lost")
    story.summarize("Event journal", f"{aircraft:,} aircraft stored as events; the log and SQLite gave the same reads")
    story.summarize(
        "Spark",
        "skipped"
        if spark is None
        else f"sums exact after a killed driver; {spark.exported_rows:,} rows exported to Delta Lake",
    )
    story.summarize("Directory lost", f"cut {cut} of the backup restored the same sums")
    return {
        "records": sum(map(len, partitions)),
        "partitions": len(partitions),
        "duplicates": comparison.duplicates,
        "missing": comparison.missing,
        "acknowledged_at_kill": crash.acknowledged,
        "in_flight_at_kill": crash.in_flight,
        "broker_away_seconds": round(crash.away_seconds, 2),
        "group_records": reading.records,
        "group_read_again": reading.read_again,
        "group_takeover_seconds": round(reading.away_seconds, 1),
        "transactions": sums.transactions,
        "records_aborted": sums.records_aborted,
        "worker_kills": sums.worker_kills,
        "versions": travel.versions,
        "as_of_version": travel.version,
        "as_of_records": travel.records,
        "conflicts": conflicts,
        "batches_verified": verified,
        "wal_entries_replayed": replayed,
        "journals": aircraft,
        "restored_cut": cut,
        **({} if spark is None else numbers_of_spark(spark)),
    }


def serve(story: Story, broker: ServedBroker) -> None:
    """Step 2: report on the broker, which is already running, and create the topic."""
    story.step("Start a broker")
    version, pid, mode = (broker.ready[name] for name in ("version", "pid", "flush_mode"))
    story.detail(f"exactlog {version} at {broker.address}, process {pid}, ready after {broker.start_seconds:.2f} s")
    story.detail(f"flush.mode is {mode}: records are acknowledged only after they are on disk")
    create_topic(broker)
    story.detail(f"topic {TOPIC} with {PARTITIONS} partitions")


def send_through_a_crash(story: Story, broker: ServedBroker, flights: Sequence[Flight]) -> Crash:
    """Step 3: send all records with one producer, and kill the broker halfway."""
    story.step("Send them with an idempotent producer (confluent-kafka), and kill the broker halfway")
    sender = Sender(broker, story=story, total=len(flights))
    half = len(flights) // 2
    sender.send(flights[:half])
    crash = sender.crash_broker()
    story.detail(f"kill -9 after {crash.acknowledged:,} acknowledged records, with {crash.in_flight:,} in flight")
    story.detail(f"back at {broker.address} as process {broker.ready['pid']} after {crash.away_seconds:.2f} s")
    sender.send(flights[half:])
    sender.finish()
    return crash


def read_back_and_compare(
    story: Story, broker: ServedBroker, flights: Sequence[Flight]
) -> tuple[list[list[Flight]], Comparison]:
    """Step 4: read every partition and compare it with the input.

    Raises:
        DemoFailedError: a record is duplicated, missing or unexpected.
    """
    story.step("Read every partition back, without removing duplicates")
    partitions = read_back(broker, story=story)
    comparison = compare(flights, (flight for partition in partitions for flight in partition))
    story.detail(
        f"compared with the input: {comparison.duplicates} duplicates, {comparison.missing} missing, "
        f"{comparison.unexpected} unexpected"
    )
    if any(comparison):
        raise DemoFailedError("the records read back differ from those sent")
    return partitions, comparison


def read_by_group(
    story: Story, broker: ServedBroker, partitions: Sequence[Sequence[Flight]], *, folder: Path
) -> GroupReading:
    """Step 5: read with a consumer group of two, and kill one member.

    Raises:
        DemoFailedError: the group missed a record.
    """
    story.step("Read them with a consumer group of two, and kill one member")
    reading = read_as_group(story, broker, partitions, folder=folder)
    story.detail(f"{reading.records:,} records read, 0 missed; {reading.read_again:,} uncommitted ones were read again")
    return reading


def sum_up(story: Story, broker: ServedBroker, flights: Sequence[Flight]) -> ExactlyOnce:
    """Step 6: consume, sum and produce in transactions.

    Raises:
        DemoFailedError: a sum is wrong.
    """
    story.step("Sum delays by carrier in transactions; kill the worker three times and the broker once")
    return sum_up_exactly_once(story, broker, flights)


def travel_in_time(story: Story, data: Path, records: Sequence[Flight]) -> TimeTravel:
    """Step 7: read one partition at an earlier version.

    Raises:
        DemoFailedError: that version is not a prefix of the partition.
    """
    story.step("Time travel: read one partition at an earlier version")
    directory = data / f"topic={TOPIC}-part={SHOWN_PARTITION}"
    versions = versions_of(directory)
    for version in (versions[0], versions[-1]):
        story.detail(f"version {version.number:>5} of {version.timestamp} ends at offset {version.end_offset:,}")
    earlier = versions[len(versions) // 2]
    as_of = read_as_of(directory, earlier.number)
    if as_of != list(records[: earlier.end_offset]):
        raise DemoFailedError(
            f"version {earlier.number} is not the first {earlier.end_offset:,} records of {directory.name}"
        )
    story.detail(f"exactlog log read {directory.name} --as-of {earlier.number}")
    story.detail(f"{len(as_of):,} of its {len(records):,} records: exactly those that existed at {earlier.timestamp}")
    return TimeTravel(len(versions), earlier.number, len(as_of))


def expect_versions(story: Story, broker: ServedBroker) -> int:
    """Step 8: let two writers append with the same expected version.

    Raises:
        DemoFailedError: both appends succeeded, or neither did.
    """
    story.step("Conditional append: two writers expect version 0, and only one succeeds")
    create_topic(broker, SEATS, partitions=1)
    endings = [append_expecting(broker.address, SEATS, 0, f"seat 1A: {who}") for who in ("Ada", "Grace")]
    if [ending.returncode for ending in endings] != [0, EXIT_CONFLICT]:
        raise DemoFailedError("exactly one of two appends with the same expected version must succeed")
    story.detail(f"exactlog produce {SEATS} --expect-version 0: Ada has the seat")
    story.detail(f"the same for Grace: exit {EXIT_CONFLICT}, {json.loads(endings[1].stderr)['error']['message']}")
    return sum(ending.returncode == EXIT_CONFLICT for ending in endings)


def verify(story: Story, data: Path, *, records: int) -> int:
    """Step 9: verify every batch, delta commit and checkpoint while the broker runs.

    Raises:
        DemoFailedError: data is corrupt or records are missing.
    """
    story.step("Verify the whole data directory while the broker runs")
    report = audit(data)
    batches, found = (sum(table[what] for table in report["tables"]) for what in ("batches", "records"))
    story.detail(f"exactlog log verify: {found:,} records in {batches:,} batches, {report['damage']} corrupt")
    if report["damage"] or found < records:
        raise DemoFailedError("verification found corrupt or missing records")
    return int(batches)


def read_with_spark(
    story: Story, broker: ServedBroker, flights: Sequence[Flight], *, folder: Path
) -> SparkStage | None:
    """Step 13: process the log with Spark. Return None if Spark or Java is not installed.

    Raises:
        DemoFailedError: a check failed.
    """
    story.step(
        "Stream the log with Spark, write back exactly once, and export to Delta Lake", command="make demo-spark"
    )
    missing = spark_unavailable_reason()
    if missing is not None:
        story.detail(f"skipped: {missing}")
        return None
    return run_spark(story, broker, folder / "data", flights, folder=folder, as_of=middle_version(folder / "data"))


def restore(story: Story, broker: ServedBroker, *, folder: Path) -> int:
    """Step 14: lose the data directory and restore it. Return the number of the restored cut.

    Raises:
        DemoFailedError: the restored sums differ.
    """
    story.step("Lose the data directory, restore the backup, and find the same sums")
    return lose_and_restore(story, broker, folder=folder)


def middle_version(data: Path) -> Version:
    """Return the middle version of the partition that the demo shows."""
    versions = versions_of(data / f"topic={TOPIC}-part={SHOWN_PARTITION}")
    return versions[len(versions) // 2]


def numbers_of_spark(spark: SparkStage) -> dict[str, int]:
    """Return the Spark step's entries for the `DEMO OK` line."""
    return {
        "spark_batches": spark.batches,
        "spark_batches_replayed": spark.batches_replayed,
        "spark_as_of_records": spark.as_of_records,
        "delta_rows": spark.exported_rows,
    }


def require_new_path(keep: Path | None) -> None:
    """Fail before the demo starts if the `--keep` path is taken.

    Raises:
        DemoFailedError: the path exists.
    """
    if keep is not None and keep.exists():
        raise DemoFailedError(f"{keep} already exists; pass a new path to --keep")


if __name__ == "__main__":
    sys.exit(main())
