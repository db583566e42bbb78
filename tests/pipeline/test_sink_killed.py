"""The sink's committed output equals its input while every participant is killed.

The driver, its JVM, the Python workers and the broker get SIGKILL at random moments and are restarted. No row may be
lost, duplicated or reordered.
"""

import json
import os
import random
import re
import time
import uuid
from contextlib import contextmanager, suppress
from itertools import chain

import pytest

from demo.served_broker import ServedBroker
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools
from tests.support.spark_programs import SparkProgram
from tests.support.waiting import wait_until
from tests.support.written_topics import committed_in, is_ongoing, recorded_offsets

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.xdist_group("own_spark")]

PARTITIONS = 4
LINES = 15_000
KEYS = 100
PATIENCE_S = 240
PAUSE_S_MAX = 1.0
VICTIMS = ("workers", "driver", "broker", "jvm", "workers", "broker")
NEVER = {"TwoQueriesError", "SharedPartitionError", "UnlikeReportError", "InvalidRowError", "InvariantError"}
"""Errors that no kill may cause, because they mean that the sink has lost track of its writers."""


@pytest.fixture(scope="module", autouse=True)
def java():
    with skip_without_peer():
        require_tools("java")


@contextmanager
def exactlog_served(tmp_path):
    """Start a broker process. Yield its address and a function that kills and restarts it."""
    options = ["--set", f"num.partitions={PARTITIONS}"]
    with ServedBroker(tmp_path / "data", log=tmp_path / "broker.log", options=options) as broker:

        def kill(pause_s):
            broker.kill()
            time.sleep(pause_s)
            broker.start()

        yield broker.address, kill


class SkippedMarkersError(Exception):
    """Apache Kafka has left a transaction hanging, which no client can repair."""


@contextmanager
def apache_kafka_served(tmp_path):
    with skip_without_peer():
        kafka_jars()
    with ApacheKafka(properties={"num.partitions": str(PARTITIONS)}) as broker:

        def kill(pause_s):
            broker.kill_and_restart()
            if broker.has_skipped_markers():
                raise SkippedMarkersError
            time.sleep(pause_s)

        yield broker.bootstrap_servers, kill


class Killing:
    """Runs a program that writes about one input file per micro-batch, and kills processes meanwhile."""

    def __init__(self, tmp_path, bootstrap, kill_broker, *, way, files, seed=0, **more):
        self.topic = f"killed-{uuid.uuid4().hex[:8]}"
        self.files = files
        self.bootstrap = bootstrap
        self.kills = []
        self._kill_broker = kill_broker
        self._chance = random.Random(seed)
        self._checkpoint = tmp_path / "checkpoint"
        write_files(tmp_path / "in", files)
        order = {
            "master": "local[2,3]",  # three attempts per task, which the sink must reject
            "bootstrap": bootstrap,
            "topic": self.topic,
            "input": str(tmp_path / "in"),
            "checkpoint": str(self._checkpoint),
            "way": way,
            **more,
        }
        self._program = SparkProgram("tests.support.micro_batch_program", order, output=tmp_path / "driver.log")

    def run(self, kill_count):
        with self._program as program:
            for kill in range(kill_count):
                begun = 2 + kill * (self.files - 2) // kill_count
                self._wait_until(lambda begun=begun: self._files_in(self._newest("offsets")) >= begun)
                time.sleep(self._chance.random() * PAUSE_S_MAX)
                self._kill(VICTIMS[kill % len(VICTIMS)])
            self._wait_until(self._is_all_written)
            self.told = program.told()

    def wait_for(self, *kinds):
        """Run until a query fails with one of these errors, or all input is written."""
        with self._program as program:
            self._wait_until(
                lambda: self._is_all_written() or {told.get("kind") for told in program.told()} & set(kinds)
            )
            self.told = program.told()

    def _wait_until(self, is_so):
        """Wait for a condition, and restart the program whenever it has exited."""

        def check_or_restart():
            if not (result := is_so()) and self._program.has_ended:
                self._program.start()
            return result

        wait_until(
            check_or_restart,
            timeout_s=PATIENCE_S,
            describe=lambda: self._program.output.read_text(errors="replace")[-3_000:],
        )

    def _newest(self, log):
        """Return the newest batch that Spark has started (`offsets`) or finished (`commits`), or -1."""
        path = self._checkpoint / log
        return (
            max((int(entry.name) for entry in path.iterdir() if entry.name.isdigit()), default=-1)
            if path.exists()
            else -1
        )

    def _files_in(self, batch):
        """Return the number of files in all batches up to `batch`.

        A batch normally has one file. If the driver dies after finding a file but before starting its batch, the next
        batch has two.
        """
        if batch < 0:
            return 0
        *_, of_source = (self._checkpoint / "offsets" / str(batch)).read_text().splitlines()
        return json.loads(of_source)["logOffset"] + 1

    def _is_all_written(self):
        return self._files_in(self._newest("commits")) == self.files

    def _kill(self, victim):
        if victim == "broker":
            self._kill_broker(self._chance.random() * PAUSE_S_MAX)
        elif victim == "driver":
            self._program.kill()
        else:
            self._wait_until(self._program.kill_jvm if victim == "jvm" else self._program.kill_workers)
        self.kills.append(victim)

    def check(self):
        found = committed_in(self.bootstrap, self.topic)
        values = [[consumed.record.value for consumed in records] for records in found.values()]
        assert sorted(chain.from_iterable(values)) == sorted(chain.from_iterable(map(lines_of, range(self.files))))
        for records in values:  # one task reads a batch's files, so they stay in order
            assert records == sorted(records)
        owner = {}
        for partition, records in found.items():
            for consumed in records:
                assert owner.setdefault(consumed.record.key, partition) == partition
        assert recorded_offsets(self.bootstrap, self.topic)[self.topic, 0][0] == self._newest("commits") + 1
        assert not is_ongoing(self.bootstrap, self.topic)
        assert {told.get("kind") for told in self.told} & NEVER == set()


def lines_of(batch):
    return [b"%08d %s %02d" % (batch * LINES + line, b"x" * 100, line % KEYS) for line in range(LINES)]


def write_files(path, count):
    path.mkdir()
    for number in range(count):
        file = path / f"{number:05d}"
        file.write_bytes(b"\n".join(lines_of(number)))
        os.utime(file, (1_000 + number, 1_000 + number))  # Spark reads files by modification time


@pytest.mark.parametrize(("way", "kills"), [("foreachBatch", 6), ("format", 4)])
def test_output_equals_input_despite_kills(tmp_path, way, kills):
    with exactlog_served(tmp_path) as (bootstrap, kill_broker):
        killing = Killing(tmp_path, bootstrap, kill_broker, way=way, files=18, seed=kills)
        killing.run(kills)
        assert len(killing.kills) == kills
        killing.check()


@pytest.mark.long
@pytest.mark.parametrize("way", ["foreachBatch", "format"])
def test_output_of_200_batches_equals_input_despite_kills(tmp_path, way):
    with exactlog_served(tmp_path) as (bootstrap, kill_broker):
        killing = Killing(tmp_path, bootstrap, kill_broker, way=way, files=200, seed=200)
        killing.run(60)
        killing.check()


def check_kills_in_apache_kafka(tmp_path, kills, **options):
    """Start again with a new broker if its log proves that Kafka has broken the run."""
    for attempt in ("first", "second", "third"):
        folder = tmp_path / attempt
        folder.mkdir()
        with suppress(SkippedMarkersError), apache_kafka_served(folder) as (bootstrap, kill_broker):
            killing = Killing(folder, bootstrap, kill_broker, way="foreachBatch", **options)
            killing.run(kills)
            killing.check()
            return
    pytest.fail("Apache Kafka skipped a transaction's markers in each of three runs")


def test_output_in_apache_kafka_equals_input_despite_kills(tmp_path):
    check_kills_in_apache_kafka(tmp_path, 4, files=12, seed=4)


@pytest.mark.same_on_either
@pytest.mark.long
def test_output_of_200_batches_in_apache_kafka_equals_input_despite_kills(tmp_path):
    check_kills_in_apache_kafka(tmp_path, 40, files=200, seed=201)


@pytest.mark.parametrize("way", ["format", "foreachBatch"])
def test_task_that_dies_before_it_sends_does_not_fail_the_stream(tmp_path, way):
    flag = str(tmp_path / "has died")
    with exactlog_served(tmp_path) as (bootstrap, kill_broker):
        killing = Killing(tmp_path, bootstrap, kill_broker, way=way, files=3, dies_once=flag)
        killing.run(0)
        assert [told["kind"] for told in killing.told if "kind" in told] == []
        killing.check()


def test_task_error_is_reported_instead_of_the_retry_error(tmp_path):
    with exactlog_served(tmp_path) as (bootstrap, kill_broker):
        killing = Killing(tmp_path, bootstrap, kill_broker, way="format", files=1, partition=99)
        killing.wait_for("InvalidRowError", "RetriedTaskError")
        (told, *_) = [told for told in killing.told if "kind" in told]
        assert re.search(f"partition 99 .*topic {killing.topic}.* {PARTITIONS} partitions", told["message"])
