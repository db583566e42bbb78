"""Store 334,264 flights as the event journals of 4,043 aircraft, and read them with and without replication.

Run by `make demo-journal`. It ends with a `DEMO OK {json}` line, or with an error and a non-zero exit code.
"""

import argparse
import asyncio
import json
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec

from demo.exchange import create_topic
from demo.flight_table import Flight
from demo.journal_spark import replicate_by_spark
from demo.preparation import load_flights, temporary_folder
from demo.served_broker import ServedBroker
from demo.spark_stage import spark_unavailable_reason
from demo.story import DemoFailedError, Story, run_to_end
from exactlog.core.model.ids import Offset
from exactlog.journal import NO_STREAM, Appended, Conflict, Journal, Journals, LogPosition, NotYetReplicated

TOPIC: Final = "aircraft"
PARTITIONS: Final = 6
CONCURRENCY: Final = 32
"""How many event journals are written concurrently."""
SHORT_FLEET: Final = 200
SAMPLE: Final = 40
NO_REPLICATION_SECONDS_MAX: Final = 300

Fleet = dict[str, list[str]]
"""The flights of each aircraft as JSON, in order."""


class Flown(msgspec.Struct, tag="flown", frozen=True):
    """The event of one completed flight."""

    flight: str


class Aircraft(msgspec.Struct, tag="aircraft", frozen=True):
    """The state of an aircraft."""

    flights: int = 0
    miles: int = 0


def evolve(aircraft: Aircraft, event: object) -> Aircraft:
    """Return the state after an event."""
    assert isinstance(event, Flown)
    return Aircraft(aircraft.flights + 1, aircraft.miles + json.loads(event.flight)["distance"])


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    return run_to_end(run, target="demo-journal")


def run(story: Story) -> dict[str, Any]:
    """Run the demo and return its results.

    Raises:
        DemoFailedError: a check failed.
    """
    story.title("exactlog: an event journal for each aircraft, with a replicated store.")
    flights = load_flights(story)
    with temporary_folder(story) as folder, ServedBroker(folder / "data", log=folder / "broker.log") as broker:
        create_topic(broker, TOPIC, partitions=PARTITIONS)
        return asyncio.run(Demo(story, broker, folder / "aircraft.sqlite", fleet_of(flights)).run())


def run_briefly(story: Story, broker: ServedBroker, flights: Iterable[Flight], *, folder: Path) -> int:
    """Show only appends, a conflict and reads, for `make demo`. Return the number of aircraft.

    Raises:
        DemoFailedError: a check failed.
    """
    fleet = dict(islice(fleet_of(flights).items(), SHORT_FLEET))
    create_topic(broker, TOPIC, partitions=PARTITIONS)
    asyncio.run(Demo(story, broker, folder / "aircraft.sqlite", fleet).run_briefly())
    return len(fleet)


def fleet_of(flights: Iterable[Flight]) -> Fleet:
    """Group the flights by tail number, dropping those without one."""
    fleet: Fleet = defaultdict(list)
    for flight in flights:
        if flight.key is not None:
            fleet[flight.key.decode()].append(flight.value.decode())
    return dict(fleet)


class Demo:
    """The demo's steps, which share one log and one store."""

    def __init__(self, story: Story, broker: ServedBroker, store: Path, fleet: Fleet) -> None:
        self._story = story
        self._address = broker.address
        self._log = f"kafka://{broker.address}"
        self._file = store
        self._store = f"sqlite:///{store}"
        self._fleet = fleet
        self._sample = sorted(fleet, key=lambda tail: (-len(fleet[tail]), tail))[:: max(1, len(fleet) // SAMPLE)]
        self._last: dict[str, Appended] = {}

    async def run(self) -> dict[str, Any]:
        """Run all steps and return their results.

        Raises:
            DemoFailedError: a check failed.
        """
        events = sum(map(len, self._fleet.values()))
        self._story.step(
            f"Append each flight as an event to the journal of its aircraft ({len(self._fleet):,} aircraft)"
        )
        async with self._journals() as journals:
            seconds = await self._append_all(journals)
            appends = sum(min(2, len(flown)) for flown in self._fleet.values())
            self._story.detail(f"{events:,} events in {appends:,} appends, {seconds:.1f} s")
            await self._compete(journals)
            self._story.step("Replication is off: the store is empty, and every read comes from the log")
            from_log = await self._recover(journals)
        self._story.step("Replication is on: the log is replicated to SQLite")
        async with self._journals(replicate=True) as journals:
            replicated = await self._wait_for_store(journals)
            from_store = await self._recover(journals)
        by_spark = await self._replicate_by_spark()
        self._story.step("Snapshot, delete, purge and expire, with replication off again")
        async with self._journals() as journals:
            before = await self._delete_and_expire(journals)
        async with self._journals(replicate=True) as journals:
            self._story.detail("replication is on again; checking that reads return the same results")
            after = await self._compare_after_replication(journals, before)
            expired = await self._expire(journals)
        return {
            "journals": len(self._fleet),
            "events": events,
            "append_events_per_second": round(events / seconds),
            "replicated_events_per_second": round(events / replicated),
            "replicated_by_spark_events_per_second": None if by_spark is None else round(events / by_spark),
            "read_ms_from_log": round(from_log, 1),
            "read_ms_from_store": round(from_store, 1),
            "answers_compared": after,
            "expired": expired,
        }

    async def run_briefly(self) -> None:
        """Append and read in one step."""
        self._story.step(f"Event journal: store the flights of {len(self._fleet):,} aircraft as their events")
        async with self._journals() as journals:
            await self._append_all(journals)
            await self._compete(journals)
            await self._recover(journals)
        async with self._journals(replicate=True) as journals:
            await self._wait_for_store(journals)
            await self._recover(journals)
        self._story.detail("`make demo-journal` also shows snapshots, deletion and expiry")

    @asynccontextmanager
    async def _journals(self, *, replicate: bool = False) -> AsyncIterator[Journals]:
        prefixes = (TOPIC,) if replicate else ()
        async with Journals.open(
            self._log, store=self._store, events=[Flown, Aircraft], replicate=prefixes
        ) as journals:
            yield journals

    # --- writing ---------------------------------------------------------------------------------------------

    async def _append_all(self, journals: Journals) -> float:
        """Write each aircraft with two conditional appends. Return the elapsed seconds."""
        began = time.monotonic()
        progress = self._story.progress("aircraft written", total=len(self._fleet))

        async def write(tail: str) -> None:
            events = [Flown(flight) for flight in self._fleet[tail]]
            half = len(events) // 2
            journal = journals[TOPIC, tail]
            appended = await journal.append(events[: half or 1], NO_STREAM)
            if half:
                appended = await journal.append(events[half:], appended.seq_nr)
            self._last[tail] = appended
            progress.reached(len(self._last))

        await _concurrently(write, self._fleet)
        progress.done(len(self._last))
        return time.monotonic() - began

    async def _compete(self, journals: Journals) -> None:
        """Race two appends that expect the same last event, and check that exactly one succeeds."""
        tail = self._sample[0]
        seen = len(self._fleet[tail])
        results = await asyncio.gather(
            *(journals[TOPIC, tail].append([Flown('{"distance":0}')], seen) for _ in range(2)), return_exceptions=True
        )
        won = [result for result in results if isinstance(result, Appended)]
        lost = [result for result in results if isinstance(result, Conflict)]
        if (len(won), len(lost)) != (1, 1):
            raise DemoFailedError(f"exactly one of two appends that expect event {seen} must succeed: {results}")
        self._fleet[tail].append('{"distance":0}')
        self._last[tail] = won[0]
        self._story.detail(
            f"two writers expect {tail} at event {seen}: one writes {won[0].seq_nr}, the other gets: {lost[0]}"
        )

    # --- reading ---------------------------------------------------------------------------------------------

    async def _recover(self, journals: Journals) -> float:
        """Read the sampled aircraft and compare them with the input. Return the mean read time in ms."""
        began = time.monotonic()
        for tail in self._sample:
            found = await _events(journals[TOPIC, tail])
            if found != self._fleet[tail]:
                raise DemoFailedError(f"{tail} has {len(found)} flights instead of {len(self._fleet[tail])}")
        mean_ms = 1000 * (time.monotonic() - began) / len(self._sample)
        taken = {
            name.partition('path="')[2].rstrip('"}'): round(count)
            for name, count in journals.metrics.snapshot().items()
            if name.startswith("exactlog_journal_reads_total") and count
        }
        paths = ", ".join(f"{count} by {path}" for path, count in taken.items())
        self._story.detail(
            f"{len(self._sample)} aircraft recovered in {mean_ms:.1f} ms each ({paths}); each flight appears once"
        )
        return mean_ms

    async def _wait_for_store(self, journals: Journals) -> float:
        """Wait until the store has every acknowledged append. Return the elapsed seconds."""
        began = progress_at = time.monotonic()
        pending = set(self._last)
        progress = self._story.progress("aircraft replicated", total=len(pending))
        while pending:
            if time.monotonic() - progress_at > NO_REPLICATION_SECONDS_MAX:
                raise DemoFailedError(f"{len(pending)} aircraft are not replicated")
            for tail in sorted(pending):
                # With the append itself as `at_least`, each read would also look it up in the log.
                position = LogPosition(self._last[tail].partition, Offset(self._last[tail].offset))
                try:
                    async for _ in journals[TOPIC, tail].read_replicated(1, 1, at_least=position):
                        pass
                except NotYetReplicated:
                    await asyncio.sleep(0.2)
                    break
                pending.discard(tail)
                progress_at = time.monotonic()
                progress.reached(len(self._last) - len(pending))
        progress.done(len(self._last))
        return time.monotonic() - began

    async def _replicate_by_spark(self) -> float | None:
        """Replicate the log to a second store with Spark. Return the elapsed seconds, or None without Spark."""
        self._story.step("Replicate the same log to a second store with Spark")
        missing = spark_unavailable_reason()
        if missing is not None:
            self._story.detail(f"skipped: {missing}")
            return None
        return await asyncio.to_thread(
            replicate_by_spark,
            self._story,
            address=self._address,
            topic=TOPIC,
            embedded=self._file,
            folder=self._file.parent,
        )

    async def _delete_and_expire(self, journals: Journals) -> dict[str, tuple[int | None, list[str]]]:
        """Snapshot, delete, purge and set an expiry. Return what a read of each sampled aircraft then gives."""
        kept, purged, expiring = self._sample[:3]
        journal = journals[TOPIC, kept]
        async with journal.for_writing(Aircraft, evolve) as aircraft:
            state = aircraft.state
        number = await journal.snapshot(state)
        await journal.delete(number)
        async with journal.for_writing(Aircraft, evolve) as aircraft:
            if aircraft.state != state or state.flights != len(self._fleet[kept]):
                raise DemoFailedError(f"the state of {kept} changed when its events were deleted")
        self._story.detail(
            f"{kept}: {state.flights} flights, {state.miles:,} miles; snapshot, events deleted, recovered"
        )
        await journals[TOPIC, purged].purge()
        appended = await journals[TOPIC, purged].append([Flown(self._fleet[purged][0])], NO_STREAM)
        self._story.detail(f"{purged}: purged, and restarted at event {appended.seq_nr}")
        appended = await journals[TOPIC, expiring].append(
            [Flown(self._fleet[expiring][0])], expire_after=timedelta(days=1)
        )
        self._last[expiring] = appended
        self._story.detail(f"{expiring}: its last append sets it to expire after a day")
        return {tail: await _read_state(journals[TOPIC, tail]) for tail in self._sample}

    async def _compare_after_replication(
        self, journals: Journals, before: dict[str, tuple[int | None, list[str]]]
    ) -> int:
        for _ in range(2):  # during replication, and after it
            for tail, expected in before.items():
                if await _read_state(journals[TOPIC, tail]) != expected:
                    raise DemoFailedError(f"reading {tail} gives a different result after replication")
            await self._wait_for_store(journals)
        return len(before)

    async def _expire(self, journals: Journals) -> int:
        """Purge expired event journals as of two days from now."""
        later = datetime.now(UTC).date() + timedelta(days=2)
        count = await journals.purge_expired([TOPIC], today=later)
        expiring = self._sample[2]
        if count != 1 or await journals[TOPIC, expiring].pointer() is not None:
            raise DemoFailedError(f"only {expiring} should have been purged, but {count} were")
        self._story.detail(f"purge-expired as of {later}: only {expiring} was purged")
        return count


async def _events(journal: Journal) -> list[str]:
    return [record.event.flight async for record in journal.read() if isinstance(record.event, Flown)]


async def _read_state(journal: Journal) -> tuple[int | None, list[str]]:
    return await journal.pointer(), await _events(journal)


async def _concurrently(work: Any, items: Iterable[str]) -> None:  # noqa: ANN401
    """Run `work` on each item, with limited concurrency."""
    left = iter(items)

    async def drain() -> None:
        for item in left:
            await work(item)

    await asyncio.gather(*(drain() for _ in range(CONCURRENCY)))


if __name__ == "__main__":
    sys.exit(main())
