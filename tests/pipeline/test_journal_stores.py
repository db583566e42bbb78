"""Spark replication into SQLite and Apache Cassandra: the stored rows, and recovery from store failures."""

import contextlib
import itertools
import random
import sqlite3
import threading

import pytest

from exactlog.cli.exit_codes import ExitCode, exit_code_of
from exactlog.core.journal.errors import Retriable
from exactlog.pipeline import ReplicationSettings, replicate_journals
from exactlog.testing import Broker
from tests.support import journal_store_scenarios
from tests.support.journal_store_scenarios import StoreScenarios
from tests.support.journal_streams import (
    SEGMENT_SIZE,
    RandomWriters,
    StandingClock,
    actions_in,
    check_model,
    check_whole,
    contents_at,
    create_topic,
    replicate_embedded,
    write_actions,
)
from tests.support.spark_programs import files_of_workers_bounded

pytestmark = pytest.mark.peer

TOPIC = "orders"
PARTITIONS = 2
SMALL, LARGE = 3_000, 1_000_000
"""Micro-batch sizes in bytes, for many batches and for a single one."""
PAUSE_S_MAX = 0.3
ROOM_BYTES = 32 * 1024
"""How much a file may grow before the simulated disk is full."""
WRITE_VERSION_AT = 18
"""The position of the write version in a SQLite header. An unknown version makes the file read-only."""
keyspaces = (f"replicated_{number}" for number in itertools.count(1))


@pytest.fixture
def broker():
    with Broker() as running:
        create_topic(running, TOPIC, PARTITIONS)
        yield running


@pytest.fixture
def writers(request):
    return RandomWriters(request.node.name, TOPIC, PARTITIONS)


@pytest.fixture
def written(broker, writers):
    """The broker, after 250 actions were written to it."""
    write_actions(broker, writers, 250)
    return broker


@pytest.fixture
def cassandra(apache_cassandra):
    return f"cassandra://127.0.0.1:{apache_cassandra.port}/{next(keyspaces)}"


@pytest.fixture
def replicate(spark, broker, tmp_path):
    """Return a function that replicates into a store, resuming from one checkpoint."""

    def run(store, *, topic=TOPIC, segment_size=SEGMENT_SIZE, bytes_per_batch=LARGE, **more):
        settings = ReplicationSettings(
            clock=StandingClock(), segment_size=segment_size, bytes_per_batch=bytes_per_batch
        )
        where = {"path": broker.data_dir, "topics": [topic], "checkpoint": tmp_path / "checkpoint"}
        return replicate_journals(spark, store=store, settings=settings, **where, **more)

    return run


@pytest.fixture
def check(broker, tmp_path):
    """Return a function that compares a store with the in-process replicator's and with the model."""

    def compare(store):
        (tmp_path / "embedded.db").unlink(missing_ok=True)
        replicate_embedded(broker, tmp_path / "embedded.db", TOPIC)
        found = contents_at(store, TOPIC)
        assert found == contents_at(f"sqlite:{tmp_path}/embedded.db", TOPIC)
        check_model(found, actions_in(broker, TOPIC))

    return compare


# --- stored rows ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["store", pytest.param("cassandra", marks=pytest.mark.slow)])
def test_each_action_produces_the_expected_rows(broker, replicate, request, kind):
    url = request.getfixturevalue(kind)
    create_topic(broker, journal_store_scenarios.TOPIC, journal_store_scenarios.PARTITIONS)
    tables = StoreScenarios(
        broker, url, lambda size: replicate(url, topic=journal_store_scenarios.TOPIC, segment_size=size)
    )
    tables.fill()
    tables.check()


@pytest.mark.slow
def test_cassandra_store_matches_sqlite_store(broker, writers, replicate, check, cassandra):
    for _ in range(2):
        write_actions(broker, writers, 150)
        report = replicate(cassandra, bytes_per_batch=8_000)

    check(cassandra)
    assert report.offset_lag == 0


# --- store failures ---------------------------------------------------------------------------------------------------


def ended_in_one_sentence(error):
    """Assert that the error is one line with a hint, and return its exit code."""
    assert "\n" not in str(error)
    assert error.hint
    return exit_code_of(error)


@pytest.mark.slow
def test_killed_cassandra_node_fails_the_job_and_the_next_resumes(
    written, replicate, check, cassandra, apache_cassandra
):
    """The node may lose its last writes, so the store can be behind the job's checkpoint."""
    pause_s, killing = random.Random(5).random() * PAUSE_S_MAX, []

    def kill_soon(line):
        if line.startswith("batch 1:"):
            killing.append(threading.Timer(pause_s, apache_cassandra.kill))
            killing[0].start()

    with pytest.raises(Retriable) as raised:
        replicate(cassandra, bytes_per_batch=SMALL, progress=kill_soon)
    assert ended_in_one_sentence(raised.value) == ExitCode.UNAVAILABLE
    killing[0].join()
    with pytest.raises(Retriable) as raised:
        replicate(cassandra)
    assert ended_in_one_sentence(raised.value) == ExitCode.UNAVAILABLE

    apache_cassandra.start_again()
    assert replicate(cassandra).offset_lag == 0
    check(cassandra)


def test_full_disk_fails_the_job_and_the_next_resumes(written, replicate, check, store, path):
    with contextlib.ExitStack() as full:

        def bound_files(line):
            if line.startswith("batch 1:"):
                size = path.with_name(f"{path.name}-wal").stat().st_size
                full.enter_context(files_of_workers_bounded(size + ROOM_BYTES))

        with pytest.raises(Retriable, match="disk I/O error") as raised:
            replicate(store, bytes_per_batch=SMALL, progress=bound_files)
    assert ended_in_one_sentence(raised.value) == ExitCode.UNAVAILABLE
    found = contents_at(store, TOPIC)
    assert sum(pointer.offset for pointer in found["pointers"].values()) > 0
    check_whole(found, actions_in(written, TOPIC))

    assert replicate(store).offset_lag == 0
    check(store)


@contextlib.contextmanager
def read_only(path):
    """Make a SQLite file read-only for every user, like a read-only mount."""
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    before = path.read_bytes()[WRITE_VERSION_AT]
    _write_byte(path, before + 1)
    yield
    _write_byte(path, before)


def _write_byte(path, value):
    with path.open("r+b") as file:
        file.seek(WRITE_VERSION_AT)
        file.write(bytes([value]))


def test_read_only_file_fails_the_job_and_the_next_resumes(written, replicate, check, store, path):
    told = []
    first = replicate(store, bytes_per_batch=SMALL, progress=told.append, is_stopping=lambda: len(told) > 2)
    assert (first.is_stopped, first.offset_lag > 0) == (True, True)
    before = contents_at(store, TOPIC)

    with read_only(path):
        with pytest.raises(Retriable, match="readonly") as raised:
            replicate(store)
        assert ended_in_one_sentence(raised.value) == ExitCode.UNAVAILABLE
    assert contents_at(store, TOPIC) == before

    assert replicate(store).offset_lag == 0
    check(store)
