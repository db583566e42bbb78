"""The benchmarks of event journal jobs, on Spark and in one process. Each job is an `exactlog` command.

A job is timed both from its process start and from when it logs that it is ready. Progress is read from the store's
replication pointers, which advance only when all earlier records are stored.
"""

import asyncio
import statistics
import subprocess
import sys
import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from bench.journal_cases import EVENTS_IN_APPEND, Note
from bench.journal_jobs import WAIT_S_MAX, Job
from bench.journal_load import Appended, Load, read_times
from bench.quantiles import last_quantile
from bench.spark_progress import micro_batches, settings_of_progress
from bench.workloads import MeasurementError
from exactlog.client.adapters import connect
from exactlog.client.ports import LATEST
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.store_url import journal_store
from tests.peers import PROJECT

PARTITIONS: Final = 4
BACKLOG: Final = "backlog"
POLL_S: Final = 0.01
"""The interval between polls of the pointers. A measured lag is too high by at most this much."""
WARM_UP_SHARE: Final = 10
SPARK_IS_UP: Final = " runs on "
FROM_ITS_START: Final = "from its start"
FROM_WHEN_IT_IS_UP: Final = "from when it is up"


class Engine(StrEnum):
    """Where a job runs: in one Python process, or on Spark with a local master."""

    EMBEDDED = "one process"
    SPARK = "Spark"


@dataclass(frozen=True)
class Sizes:
    """The sizes of the benchmarks."""

    events: int = 200_000
    journals: int = 4_000
    """Half of these event journals have expired."""
    rate: int = 1_000
    """Single-event appends per second."""
    seconds: int = 60
    """The duration of the steady load."""
    warm_seconds: int = 10
    """The duration of the warm-up load, which is fully replicated before the measurement begins."""


QUICK: Final = Sizes(events=2_000, journals=40, rate=100, seconds=5, warm_seconds=3)


class Sample(NamedTuple):
    """A sample of a topic's replication pointers, as offsets by partition."""

    at_s: float
    pointers: Mapping[int, int]


def lags_of(appended: Sequence[Appended], samples: Sequence[Sample]) -> list[float]:
    """Return the seconds from each append to the first sample that includes it.

    Raises:
        MeasurementError: an append is in no sample.
    """
    times: defaultdict[int, list[float]] = defaultdict(list)
    reached: defaultdict[int, list[int]] = defaultdict(list)
    for sample in samples:
        for partition, offset in sample.pointers.items():
            times[partition].append(sample.at_s)
            reached[partition].append(offset)
    lags = []
    for append in appended:
        index = bisect_left(reached[append.partition], append.offset)
        if index == len(reached[append.partition]):
            raise MeasurementError(f"offset {append.offset} of partition {append.partition} was never in the store")
        lags.append(times[append.partition][index] - append.at_s)
    return lags


class Measuring:
    """Runs all cases with one kind of store and one broker.

    Args:
        address: the broker's address.
        folder: the jobs' working folder. The broker's data directory is `data` inside it.
        stores: maps a store's name to its URL.
        notes: records the measurements of each engine.
    """

    def __init__(
        self,
        address: str,
        folder: Path,
        stores: Callable[[str], str],
        notes: Mapping[Engine, Note],
        sizes: Sizes,
    ) -> None:
        self._address = address
        self._folder = folder
        self._stores = stores
        self._notes = notes
        self._sizes = sizes

    async def run(self, engines: Sequence[Engine]) -> None:
        """Run each case on the engines in the given order."""
        await self._warm_up()
        await self._write_backlog()
        for engine in engines:
            await self._measure_backlog(engine)
        self._measure_verify_store()
        for engine in engines:
            self._measure_purge(engine)
        for engine in engines:
            await self._measure_lag(engine)
        for engine in engines:
            self._measure_verify_log(engine)

    # --- a backlog ----------------------------------------------------------------------------------------------------

    async def _warm_up(self) -> None:
        """Warm up the store, because Cassandra's JVM is slow at first."""
        appends = self._sizes.events // EVENTS_IN_APPEND // WARM_UP_SHARE
        await self._create("warm")
        self._write(self._load("warm", appends=appends, events=EVENTS_IN_APPEND))
        async with journal_store(self._stores("warm")) as store:
            with Job(*self._replicate(Engine.EMBEDDED, "warm", store="warm")) as job:
                await self._until_replicated(store, "warm", job)
                job.stop()

    async def _write_backlog(self) -> None:
        await self._create(BACKLOG)
        appends = self._sizes.events // EVENTS_IN_APPEND
        self._write(self._load(BACKLOG, appends=appends, events=EVENTS_IN_APPEND, expire_every=2))

    async def _measure_backlog(self, engine: Engine) -> None:
        """Measure the speed and memory of replicating a backlog into an existing empty store."""
        what = f"replicate {self._sizes.events:,} events of {self._sizes.journals:,} journals"
        async with journal_store(self._stores(_store_of(engine))) as store:
            with Job(*self._replicate(engine, BACKLOG, store=_store_of(engine))) as job:
                done_s = await self._until_replicated(store, BACKLOG, job)
                up_s = job.wait_for_message("replicating into" if engine is Engine.EMBEDDED else SPARK_IS_UP)
                if engine is Engine.EMBEDDED:
                    job.stop()
                else:
                    _ = job.wait()
        self._note_rates(
            engine, what, "events/s", count=self._sizes.events, began_s=job.began_s, up_s=up_s, at_s=done_s
        )
        if engine is Engine.SPARK:
            seconds = sum(batch.seconds for batch in micro_batches(self._progress_folder(BACKLOG)))
            self._notes[engine](f"{what}, in its micro-batches, events/s", self._sizes.events / seconds)
        self._notes[engine](f"{what}, resident at most, MB", job.peak.all_mb)
        if engine is Engine.SPARK:
            self._notes[engine](f"{what}, resident at most, of that the JVM, MB", job.peak.jvm_mb)

    # --- a steady load ------------------------------------------------------------------------------------------------

    async def _measure_lag(self, engine: Engine) -> None:
        """Measure the time from an append to the store under a steady load, after a warm-up."""
        sizes, topic = self._sizes, f"steady-{engine.name.lower()}"
        what = f"from an append to the store, {sizes.rate:,} appends/s"
        times = self._folder / f"{topic}.json"
        before, rate = sizes.rate * sizes.warm_seconds, float(sizes.rate)
        await self._create(topic)
        samples: list[Sample] = []
        async with journal_store(self._stores(_store_of(engine))) as store:
            with Job(*self._replicate(engine, topic, store=_store_of(engine), follow=True)) as job:
                await asyncio.to_thread(self._write, self._load(topic, appends=before, rate=rate))
                _ = await self._until_replicated(store, topic, job)
                sampling = asyncio.create_task(self._sample(store, topic, samples, job))
                load = self._load(topic, appends=sizes.rate * sizes.seconds, before=before, rate=rate, times=str(times))
                await asyncio.to_thread(self._write, load)
                _ = await self._until_replicated(store, topic, job)
                sampling.cancel()
                _ = await asyncio.gather(sampling, return_exceptions=True)
                samples.append(await _sample(store, topic))
                job.stop()
        lags = lags_of(read_times(times), samples)
        self._notes[engine](f"{what}, P50, ms", 1000 * statistics.median(lags))
        self._notes[engine](f"{what}, P95, ms", 1000 * last_quantile(lags, n=20))
        if engine is Engine.SPARK:
            seconds = [batch.seconds for batch in micro_batches(self._progress_folder(topic))]
            self._notes[engine](f"{what}, a micro-batch, P50, ms", 1000 * statistics.median(seconds))
        self._notes[engine](f"{what}, resident at most, MB", job.peak.all_mb)

    async def _sample(self, store: JournalStore, topic: str, samples: list[Sample], job: Job) -> None:
        """Record a sample whenever the pointers move, until cancelled."""
        while True:
            sample = await _sample(store, topic)
            if not samples or sample.pointers != samples[-1].pointers:
                samples.append(sample)
            job.require_running()
            await asyncio.sleep(POLL_S)

    # --- verifying and purging ----------------------------------------------------------------------------------------

    def _measure_verify_store(self) -> None:
        """Measure verifying the Spark-replicated store against the log. Only Spark has this job.

        Raises:
            MeasurementError: the store differs from the log.
        """
        store = self._stores(_store_of(Engine.SPARK))
        report = self._measure_job(
            Engine.SPARK,
            "verify a store with its log",
            "events/s",
            ("pipeline", "verify", "--store", store, "--topic", BACKLOG),
            count=lambda report: int(report["events"]),
        )
        if (report["events"], report["damage"]) != (self._sizes.events, 0):
            raise MeasurementError(f"the store failed verification: {str(report)[:1_000]}")

    def _measure_purge(self, engine: Engine) -> None:
        """Measure purging the expired half of the event journals."""
        store = self._stores(_store_of(engine))
        where = "journal" if engine is Engine.EMBEDDED else "pipeline"
        command = (where, "purge-expired", "--store", store, "--topic", BACKLOG)
        report = self._measure_job(
            engine, "purge-expired", "journals/s", command, count=lambda report: int(report["purges"])
        )
        if report["purges"] != self._sizes.journals // 2:
            raise MeasurementError(
                f"expected half of {self._sizes.journals} journals to be purged: {str(report)[:1_000]}"
            )

    def _measure_verify_log(self, engine: Engine) -> None:
        """Measure a deep verification of the whole data directory."""
        data = str(self._folder / "data")
        command = ("log", "verify", data) if engine is Engine.EMBEDDED else ("pipeline", "verify", "--path", data)
        _ = self._measure_job(engine, "verify a log, each record", "records/s", (*command, "--deep"), count=_records_of)

    def _measure_job(
        self, engine: Engine, what: str, unit: str, command: Sequence[str], *, count: Callable[[Any], int]
    ) -> Any:
        """Run a job to completion, record its rates and return its report."""
        with Job("-b", self._address, "-o", "json", *command) as job:
            at_s, printed = job.wait()
            up_s = job.wait_for_message(SPARK_IS_UP) if engine is Engine.SPARK else None
        report = msgspec.json.decode(printed)
        self._note_rates(engine, what, unit, count=count(report), began_s=job.began_s, up_s=up_s, at_s=at_s)
        return report

    # ------------------------------------------------------------------------------------------------------------------

    def _note_rates(
        self, engine: Engine, what: str, unit: str, *, count: int, began_s: float, up_s: float | None, at_s: float
    ) -> None:
        self._notes[engine](f"{what}, {FROM_ITS_START}, {unit}", count / (at_s - began_s))
        if up_s is not None:
            self._notes[engine](f"{what}, {FROM_WHEN_IT_IS_UP}, {unit}", count / (at_s - up_s))

    def _load(
        self,
        topic: str,
        *,
        appends: int,
        before: int = 0,
        events: int = 1,
        rate: float | None = None,
        expire_every: int = 0,
        times: str | None = None,
    ) -> Load:
        return Load(
            bootstrap=self._address,
            topic=topic,
            partitions=PARTITIONS,
            journals=self._sizes.journals,
            appends=appends,
            before=before,
            events=events,
            rate=rate,
            expire_every=expire_every,
            times=times,
        )

    def _write(self, load: Load) -> None:
        """Run the load generator process to completion."""
        command = [sys.executable, "-m", "bench.journal_load", msgspec.json.encode(load).decode()]
        subprocess.run(command, check=True, cwd=PROJECT)

    async def _create(self, topic: str) -> None:
        async with connect(f"kafka://{self._address}") as client:
            _ = await client.create_topic(topic, partition_count=PARTITIONS, replication_factor=1)

    def _replicate(self, engine: Engine, topic: str, *, store: str, follow: bool = False) -> list[str]:
        """Return the arguments of the command that replicates a topic."""
        begin = ["-b", self._address]
        if engine is Engine.EMBEDDED:
            return [*begin, "journal", "replicate", "--store", self._stores(store), "--topic-prefix", topic]
        checkpoint = str(self._folder / f"checkpoint-{topic}")
        job = [*begin, "pipeline", "replicate-journal", "--store", self._stores(store), "--topic", topic]
        job += ["--checkpoint", checkpoint, *settings_of_progress(self._progress_folder(topic))]
        return [*job, "--follow"] if follow else job

    def _progress_folder(self, topic: str) -> Path:
        return self._folder / f"progress-{topic}"

    async def _until_replicated(self, store: JournalStore, topic: str, job: Job) -> float:
        """Wait until the store reaches the log's current end, and return the time of that sample.

        Raises:
            MeasurementError: the job exited first, or the wait timed out.
        """
        async with connect(f"kafka://{self._address}") as client:
            topic_partitions = {TopicPartition(topic, partition): LATEST for partition in range(PARTITIONS)}
            listed = await client.list_offsets(topic_partitions)
        last = {topic_partition.partition: int(found.offset or 0) - 1 for topic_partition, found in listed.items()}
        give_up_at = time.monotonic() + WAIT_S_MAX
        while True:
            has_ended = job.has_ended  # read first, so that the sample includes all work of an exited job
            sample = await _sample(store, topic)
            if all(sample.pointers.get(partition, -1) >= offset for partition, offset in last.items()):
                return sample.at_s
            if has_ended:
                job.require_running()
            if sample.at_s > give_up_at:
                raise MeasurementError(f"{topic} is replicated to {sample.pointers} instead of {last}")
            await asyncio.sleep(POLL_S)


async def _sample(store: JournalStore, topic: str) -> Sample:
    found = await store.pointers(topic)
    return Sample(time.monotonic(), {partition: pointer.offset for partition, pointer in found.items()})


def _store_of(engine: Engine) -> str:
    """Return the name of the engine's own store."""
    return f"by_{engine.name.lower()}"


def _records_of(report: Any) -> int:
    """Return the number of verified records."""
    audit = report.get("audit", report)
    return sum(int(table["records"]) for table in audit["tables"])
