"""Two zones that run concurrently. Each has a store that replicates the topic and a job that purges expired journals.

Time is injected: journals are written at `WRITTEN`, and the purge job next runs on `TODAY`.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from exactlog.core.model.ids import TimestampMs
from exactlog.journal import Journals
from exactlog.pipeline import replicate_journals
from exactlog.pipeline.event_journal.purge import purge_expired
from tests.support.journal_streams import StandingClock, actions_in, check_model, contents_at
from tests.support.replicated_store import NO_CACHE, replicate, write_journals

TOPIC = "flights"
PARTITIONS = 3
WRITTEN = datetime(2026, 3, 1, 12, tzinfo=UTC)
TODAY = datetime(2026, 3, 8, 12, tzinfo=UTC)
OVER = {f"over-{number}" for number in range(16)}
KEPT = {"long-0", "long-1", "ever"}
RACED = tuple(f"over-{number}" for number in range(2, 12))
"""Journals that get appends while the jobs run. The first gets one before they start, the last only after they end."""
PAUSE_S = 0.2


class ClockAt(StandingClock):
    """A clock fixed at the given time."""

    def __init__(self, time):
        self._now_ms = TimestampMs(int(time.timestamp() * 1_000))

    def now_ms(self):
        return self._now_ms


class Zone:
    """A store and its replication and purge jobs.

    Args:
        checkpoint: the checkpoint of the Spark replicator. None selects the faster embedded replicator.
    """

    def __init__(self, spark, broker, *, store, checkpoint=None):
        self.store = store
        self._spark = spark
        self._broker = broker
        self._checkpoint = checkpoint

    def replicate(self):
        """Replicate the whole log."""
        if self._checkpoint is None:
            replicate(self._broker, self.store, TOPIC)
            return
        report = replicate_journals(
            self._spark,
            bootstrap=self._broker.bootstrap_servers,
            topics=[TOPIC],
            store=self.store,
            checkpoint=self._checkpoint,
        )
        assert (report.offset_lag, report.parked) == (0, ())

    def purge(self, through=None):
        return purge_expired(
            self._spark,
            store=self.store,
            bootstrap=self._broker.bootstrap_servers,
            through=through or TODAY.date(),
            share_count=2,
        )

    def contents(self):
        return contents_at(self.store, TOPIC)


def create_topic(broker):
    """Create the topic with unlimited retention, because its records are older than the default allows."""
    broker.create_topic(TOPIC, partitions=PARTITIONS, config={"retention.ms": -1})


def write(broker, store, living, *, at=WRITTEN):
    """Append twice to each journal. `living` maps each id to its expiry, or to None for no expiry."""

    async def append(journals):
        for key_id, expire_after in living.items():
            for event in ("x", "y"):
                await journals[TOPIC, key_id].append([event], expire_after=expire_after)

    write_journals(broker, store, append, clock=ClockAt(at))


def purge_beside_appends(broker, zones):
    """Run both purge jobs concurrently with appends. Return the appends as (id, seq_nr, offset), and the reports."""
    appended, has_begun, is_over = [], threading.Event(), threading.Event()

    async def append_on():
        url = f"kafka://{broker.bootstrap_servers}"
        async with Journals.open(url, store=zones[0].store, settings=NO_CACHE, clock=ClockAt(TODAY)) as journals:
            for count in range(1, len(RACED) + 1):
                if count == len(RACED):
                    await asyncio.to_thread(is_over.wait)
                for key_id in RACED[:count]:
                    told = await journals[TOPIC, key_id].append(["beside"], expire_after="30 days")
                    appended.append((key_id, told.seq_nr, told.offset))
                has_begun.set()
                await asyncio.to_thread(is_over.wait, PAUSE_S)

    with ThreadPoolExecutor(len(zones) + 1) as threads:
        appending = threads.submit(asyncio.run, append_on())
        appending.add_done_callback(lambda _: has_begun.set())  # do not wait forever if it fails
        has_begun.wait()
        try:
            reports = list(threads.map(Zone.purge, zones))
        finally:
            is_over.set()
        appending.result()
    return appended, reports


def check_two_zones(broker, east, west):
    """Check that live journals lose no event, that expired ones are purged, and that both zones converge."""
    living = {"long-0": "30 days", "long-1": "8 days", "ever": None}
    write(broker, east.store, dict.fromkeys(sorted(OVER), "1 day") | living)
    for zone in (east, west):
        zone.replicate()

    async def go_on(journals):
        await journals[TOPIC, "over-0"].append(["renewed"], expire_after="30 days")
        await journals[TOPIC, "over-1"].purge()
        for event in ("another", "life"):  # the new incarnation has as many events as the old one
            await journals[TOPIC, "over-1"].append([event])

    write_journals(broker, east.store, go_on, clock=ClockAt(TODAY))
    write(broker, east.store, {"late": "1 day"})
    east.replicate()  # the west zone lags: it still sees these two as expired, and has not seen `late`

    appended, reports = purge_beside_appends(broker, (east, west))

    for zone in (east, west):
        zone.replicate()
    assert [report.due for report in reports] == [len(OVER) - 1, len(OVER)]
    found, actions = east.contents(), actions_in(broker, TOPIC)
    for zone in (east, west):
        check_model(zone.contents(), actions)
    stored = {(key_id, row.seq_nr, row.place.offset) for key_id, rows in found["rows"].items() for row in rows}
    assert set(appended) <= stored
    assert found["heads"].keys() == {*KEPT, "over-0", "over-1", *RACED}
    assert [row.seq_nr for row in found["rows"]["over-0"]] == [1, 2, 3]
    assert len(found["rows"]["over-1"]) == 2
    assert (found["rows"][RACED[0]][2].seq_nr, [row.seq_nr for row in found["rows"][RACED[-1]]]) == (3, [1])
    assert west.purge().due == 0

    assert east.purge(TODAY.date() + timedelta(days=1)).purges == 1  # a day later, one zone purges the next journal
    west.replicate()
    assert west.contents()["heads"].keys() == {"long-0", "ever", "over-0", "over-1", *RACED}
