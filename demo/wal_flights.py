"""Write 336,776 real flights to a write-ahead log with one table per carrier, and kill the writer halfway.

Run by `make demo-wal`. It ends with a `DEMO OK {json}` line, or with an error and a non-zero exit code.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from demo.flight_table import Flight
from demo.preparation import load_flights, temporary_folder
from demo.served_broker import ServedBroker
from demo.story import DemoFailedError, Story, run_to_end
from demo.waiting import wait_until
from demo.wal_writer import NAMESPACE, REGIONS, Tables, carriers_of, region_of, tables_of
from exactlog.demo.child_program import ChildProgram
from exactlog.wal import CleanResult, Region, RegionFenced, Wal


class Replay(NamedTuple):
    """The result of replaying the regions."""

    entries: int
    seconds: float


class RunningWriter(ChildProgram):
    """The writer process and the number of acknowledged entries in each table."""

    def __init__(self, broker: ServedBroker, tables: Tables, *, folder: Path) -> None:
        self.acknowledged: dict[int, int] = {}
        self.is_done = False
        file = folder / "tables.msgpack"
        file.write_bytes(msgspec.msgpack.encode(tables))
        super().__init__("demo.wal_writer", [broker.address, str(file)], log=folder / "wal-writer.log")

    @property
    def count(self) -> int:
        """The total number of acknowledged entries."""
        return sum(self.acknowledged.copy().values())

    def on_report(self, reported: dict[str, Any]) -> None:
        """Record a progress report."""
        self.is_done = "done" in reported
        self.acknowledged |= {int(table): count for table, count in reported.get("acknowledged", {}).items()}


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    return run_to_end(run, target="demo-wal")


def run(story: Story) -> dict[str, Any]:
    """Run the demo and return its results.

    Raises:
        DemoFailedError: a check failed.
    """
    story.title("exactlog: real flights in a write-ahead log that many tables share.")
    flights = load_flights(story)
    with temporary_folder(story) as folder, ServedBroker(folder / "data", log=folder / "broker.log") as broker:
        return run_on(story, broker, flights, folder=folder)


def run_briefly(story: Story, broker: ServedBroker, flights: Sequence[Flight], *, folder: Path) -> int:
    """Show only the kill and the replay, for `make demo`. Return the number of replayed entries.

    Raises:
        DemoFailedError: a check failed.
    """
    tables = tables_of(flights)
    story.step(f"Write-ahead log: write {len(flights):,} flights to {len(tables)} tables, and kill the writer")
    acknowledged = write_until_killed(story, broker, tables, folder=folder)
    replay = asyncio.run(replay_and_compare(story, broker, tables, acknowledged))
    story.detail("`make demo-wal` also shows flushes and cleaning")
    return replay.entries


def run_on(story: Story, broker: ServedBroker, flights: Sequence[Flight], *, folder: Path) -> dict[str, Any]:
    """Run the steps on an empty broker and return their results.

    Raises:
        DemoFailedError: a check failed.
    """
    tables = tables_of(flights)
    story.step(f"A writer opens {len(REGIONS)} regions and writes each flight to its carrier's table")
    story.detail(f"{len(tables)} carriers are {len(tables)} tables: {', '.join(carriers_of(flights))}")
    acknowledged = write_until_killed(story, broker, tables, folder=folder)
    replay = asyncio.run(replay_and_compare(story, broker, tables, acknowledged))
    write_the_rest(story, broker, tables, folder=folder)
    cleaned = asyncio.run(flush_and_clean(story, broker, tables, carriers_of(flights)))
    return {
        "entries": len(flights),
        "tables": len(tables),
        "regions": len(REGIONS),
        "acknowledged_at_kill": sum(acknowledged.values()),
        "recovered_entries": replay.entries,
        "replay_seconds": round(replay.seconds, 2),
        **cleaned,
    }


def write_until_killed(story: Story, broker: ServedBroker, tables: Tables, *, folder: Path) -> dict[int, int]:
    """Kill the first writer halfway. Return the number of acknowledged entries in each table."""
    total = sum(map(len, tables.values()))
    # The last entries are withheld, so that even a late kill leaves work for the next writer.
    writer = RunningWriter(broker, {table: entries[:-1] for table, entries in tables.items()}, folder=folder)
    try:
        wait_until(lambda: writer.count >= total // 2 or writer.has_ended, "the writer to get halfway")
    finally:
        writer.kill()
    story.detail(f"kill -9 of the writer after {writer.count:,} of {total:,} entries were acknowledged")
    if not 0 < writer.count < total:
        raise DemoFailedError("the writer was not in the middle of its work when it was killed")
    return writer.acknowledged


async def replay_and_compare(
    story: Story, broker: ServedBroker, tables: Tables, acknowledged: dict[int, int]
) -> Replay:
    """Replay the regions as a new owner, and check that no acknowledged entry is missing or duplicated.

    Raises:
        DemoFailedError: the check failed.
    """
    story.step("A new owner opens the four regions and replays them concurrently")
    began = time.monotonic()
    found: Tables = {table: [] for table in tables}

    async def replay(region: Region[bytes]) -> None:
        async for entry in region.scan():
            found[entry.table].append(entry.payload)
            if entry.sequence != len(found[entry.table]):
                raise DemoFailedError(f"table {entry.table} has a gap at sequence {entry.sequence}")

    async with Wal.open(f"kafka://{broker.address}", namespace=NAMESPACE) as wal:
        regions = [await wal.open_region(number) for number in REGIONS]
        await asyncio.gather(*map(replay, regions))
        seconds = time.monotonic() - began
        for table, entries in found.items():
            if entries != tables[table][: len(entries)] or len(entries) < acknowledged.get(table, 0):
                raise DemoFailedError(f"table {table} differs from what was written to it")
        await _fence(story, broker, regions[0])
    count = sum(map(len, found.values()))
    surplus = count - sum(acknowledged.values())
    story.detail(f"{count:,} entries in {seconds:.2f} s: every acknowledged one, in order, sequences without a gap")
    story.detail(f"{surplus:,} of them were committed but not yet acknowledged; no batch is partial")
    return Replay(count, seconds)


async def _fence(story: Story, broker: ServedBroker, old: Region[bytes]) -> None:
    """Check that opening a region fences its previous owner."""
    async with Wal.open(f"kafka://{broker.address}", namespace=NAMESPACE) as other:
        await other.open_region(old.region)
        try:
            await old.write(next(table for table in range(1, 100) if region_of(table) == old.region), [b"too late"])
        except RegionFenced as error:
            story.detail(f"a third owner opens region {old.region}; the second owner's next write fails: {error}")
            return
    raise DemoFailedError("two owners of a region could write")


def write_the_rest(story: Story, broker: ServedBroker, tables: Tables, *, folder: Path) -> None:
    """Start a second writer, which resumes at each table's last sequence number."""
    story.step("The writer restarts and resumes each table")
    writer = RunningWriter(broker, tables, folder=folder)
    try:
        wait_until(lambda: writer.is_done or writer.has_ended, "the writer to finish")
    finally:
        writer.stop()
    if not writer.is_done:
        raise DemoFailedError("the writer exited before it finished")
    story.detail(f"all {sum(map(len, tables.values())):,} flights are in the log")


async def flush_and_clean(
    story: Story, broker: ServedBroker, tables: Tables, carriers: Sequence[str]
) -> dict[str, int]:
    """Mark tables as flushed, and check that cleaning deletes only entries that no table needs.

    Raises:
        DemoFailedError: cleaning deleted too much or too little.
    """
    story.step("Mark all tables but the smallest of each region as flushed, and clean the log")
    async with Wal.open(f"kafka://{broker.address}", namespace=NAMESPACE, clean_interval_s=None) as wal:
        regions = {number: await wal.open_region(number) for number in REGIONS}
        kept = {
            number: min((table for table in tables if region_of(table) == number), key=lambda table: len(tables[table]))
            for number in REGIONS
        }
        deleted = [0, 0]
        for number, region in regions.items():
            for table in tables:
                if region_of(table) == number and table != kept[number]:
                    await region.mark_deleted(table, await region.sequence_num(table))
            result = await region.clean()
            deleted[0] += result.log_start
            story.detail(_describe_cleaning(result, await region.stats(), carriers))
            left = [entry.payload async for entry in region.scan()]
            if left != tables[kept[number]]:
                raise DemoFailedError(
                    f"region {number} should have kept the whole table of {carriers[kept[number] - 1]}"
                )
        story.step("Mark the remaining tables as flushed, and clean again")
        for number, region in regions.items():
            await region.mark_deleted(kept[number], await region.sequence_num(kept[number]), durable=True)
            result = await region.clean()
            deleted[1] += result.log_start
            story.detail(_describe_cleaning(result, await region.stats(), carriers))
            if [entry async for entry in region.scan()] or result.pin is not None:
                raise DemoFailedError(f"region {number} should be empty")
            counts = {table: await region.sequence_num(table) for table in tables if region_of(table) == number}
            if counts != {table: len(tables[table]) for table in counts}:
                raise DemoFailedError(f"region {number} lost the sequence numbers of its tables")
        story.detail("each table keeps its sequence number, so numbering continues with the next entry")
    return {"offsets_freed_at_first": deleted[0], "offsets_freed": deleted[1]}


def _describe_cleaning(result: CleanResult, stats: Any, carriers: Sequence[str]) -> str:  # noqa: ANN401
    freed = f"region {result.region}: the log now starts at offset {result.log_start:,} of {stats.end:,}"
    if result.pin is None:
        return f"{freed}; no table needs any entry"
    pin = result.pin
    return f"{freed}, held by unflushed entry {pin.sequence} of table {pin.table} ({carriers[pin.table - 1]})"


if __name__ == "__main__":
    sys.exit(main())
