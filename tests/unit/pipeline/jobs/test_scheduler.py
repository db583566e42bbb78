"""Plays a scheduler for 60 days of loads and writes, with retries, backfills, empty runs and kills.

The writes go through the writer of `df.write`, which is called as Spark calls it, so no JVM is needed.
"""

import random
from contextlib import contextmanager, suppress
from datetime import date, timedelta
from types import SimpleNamespace

import pyarrow as pa
import pytest
from pyspark import SparkFiles, TaskContext
from pyspark.sql.types import StructType

from exactlog.pipeline import load_files
from exactlog.pipeline.load import job
from exactlog.pipeline.write import batch_writer, job_turns, sink_transaction, task_writer
from exactlog.testing import Broker
from tests.support.local_tasks import LocalTasks
from tests.support.written_topics import committed_values

DAYS = [date(2026, 1, 5) + timedelta(days=number) for number in range(60)]
FATES = ["succeeds"] * 3 + ["has no input yet", "does not start", "dies before the commit", "dies after the commit"]


class Killed(BaseException):
    """Ends a run where it is. As after SIGKILL, its transaction is not aborted."""


@contextmanager
def meeting(fate):
    def commit(*arguments, **named):
        if fate != "dies before the commit":
            sink_transaction.commit(*arguments, **named)
        if fate.startswith("dies"):
            raise Killed

    with pytest.MonkeyPatch.context() as patched, suppress(Killed):
        patched.setattr(task_writer, "commit", commit)
        patched.setattr(batch_writer, "commit", commit)
        yield


def fees_of(day):
    """Return the rows of a day. Weekends have none, and the same weekdays have equal ones."""
    return [] if day.weekday() >= 5 else [b"%d" % day.weekday(), b"7"]


def orders_of(day):
    return [f"{day}/".encode() + fee for fee in fees_of(day)]


def load(broker, landing, day, *, has_input):
    folder = landing / str(day)
    folder.mkdir(exist_ok=True)
    (folder / "fees.jsonl").touch()
    if has_input:
        (folder / "fees.jsonl").write_bytes(b"\n".join(fees_of(day)))
    load_files(LocalTasks(), folder, bootstrap=broker.bootstrap_servers, topic="fees", by_path=True)


def write(broker, _landing, day, *, has_input):
    options = {"bootstrap": broker.bootstrap_servers, "topic": "orders", "txnAppId": "n", "txnVersion": f"{day:%Y%m%d}"}
    writer = batch_writer.BatchWriter(StructType().add("value", "binary"), options, overwrite=False)
    rows = pa.record_batch({"value": pa.array(orders_of(day) if has_input else [], pa.binary())})
    writer.commit([writer.write(iter([rows]))])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(1, marks=pytest.mark.quick), 2, 3])
def test_each_row_of_sixty_days_arrives_once(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(job, "SparkTasks", lambda tasks: tasks)
    task = SimpleNamespace(partitionId=lambda: 0, attemptNumber=lambda: 0, getLocalProperty=lambda _: None)
    monkeypatch.setattr(TaskContext, "_taskContext", task)
    monkeypatch.setattr(SparkFiles, "getRootDirectory", lambda: str(tmp_path / "spark"))
    pauses_s = []  # The wait for a killed run takes no real time.
    monkeypatch.setattr(job_turns, "time", SimpleNamespace(sleep=pauses_s.append, monotonic=lambda: 10 * sum(pauses_s)))
    chance = random.Random(seed)
    unfinished = []
    with Broker(config={"in.memory": True, "retention.ms": -1, "num.partitions": 2}) as broker:

        def attempt(run, day, fate):
            if fate != "does not start":
                with meeting(fate):
                    run(broker, tmp_path, day, has_input=fate != "has no input yet")
            if fate != "succeeds":
                unfinished.append((run, day))

        for number, today in enumerate(DAYS):
            chance.shuffle(unfinished)
            retries = [unfinished.pop() for _ in range(len(unfinished) // 2)]
            backfill = (chance.choice([load, write]), chance.choice(DAYS[: number + 1]))
            for run, day in [(load, today), (write, today), *retries, backfill]:
                attempt(run, day, chance.choice(FATES))
        for run, day in unfinished:
            attempt(run, day, "succeeds")

        assert load_files(LocalTasks(), tmp_path, bootstrap=broker.bootstrap_servers, topic="fees").is_skipped
        for topic, rows_of in (("fees", fees_of), ("orders", orders_of)):
            expected = sorted(row for day in DAYS for row in rows_of(day))
            assert committed_values(broker.bootstrap_servers, topic) == expected
