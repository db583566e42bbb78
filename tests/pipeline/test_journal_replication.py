"""Replication in Spark produces the same store as the in-process replicator, across restarts and failures.

In one failure, a task gets half of its rows. In another, it outlives its run.
"""

import os
import re
import shutil
import sqlite3
from contextlib import closing

import pytest

from exactlog.core.journal.errors import HeadLost, Repartitioned, Retriable, StoreMismatch
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals
from exactlog.journal.replication.quarantine import SkippedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.stores.errors import NewerSchemaError, StoreUrlError
from exactlog.pipeline import ReplicationSettings, replicate_journals, verify_store
from exactlog.pipeline.event_journal import driver
from exactlog.pipeline.event_journal.checkpoint import OtherQueryError
from exactlog.pipeline.event_journal.tasks import OtherReplicatorError, replicate_rows
from exactlog.pipeline.read.stream_offsets import OtherLogError
from exactlog.testing import Broker
from tests.support.journal_streams import (
    SEGMENT_SIZE,
    RandomWriters,
    StandingClock,
    create_topic,
    log_ends,
    poison,
    replicate_embedded,
    write_actions,
)
from tests.support.replicated_store import rows_in

pytestmark = pytest.mark.peer

TOPIC = "orders"
PARTITIONS = 2


@pytest.fixture
def broker():
    with Broker() as running:
        create_topic(running, TOPIC, PARTITIONS)
        yield running


@pytest.fixture
def writers(request):
    return RandomWriters(request.node.name, TOPIC, PARTITIONS)


@pytest.fixture
def replicate(spark, broker, tmp_path):
    """Return a function that replicates into one SQLite file, resuming from one checkpoint."""

    def run(**more):
        given = {"store": f"sqlite:{tmp_path}/spark.db", "checkpoint": tmp_path / "checkpoint"}
        if "path" not in more:
            given["bootstrap"] = broker.bootstrap_servers
        own = {name: more.pop(name) for name in ("bytes_per_batch", "clock", "metrics", "notify") if name in more}
        settings = ReplicationSettings(**{"clock": StandingClock(), "segment_size": SEGMENT_SIZE} | own)
        return replicate_journals(spark, settings=settings, **given | more)

    return run


@pytest.fixture
def check(broker, tmp_path):
    """Return a function that compares a store with the in-process replicator's, and returns that one's quarantine."""

    def compare(name="spark.db", **more):
        (tmp_path / "embedded.db").unlink(missing_ok=True)
        parked = replicate_embedded(broker, tmp_path / "embedded.db", TOPIC, **more)
        assert rows_in(tmp_path / name) == rows_in(tmp_path / "embedded.db")
        return parked

    return compare


# --- equality with the in-process replicator --------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["bootstrap", "path"])
def test_store_matches_the_in_process_replicator(broker, writers, replicate, check, kind):
    where = {"path": broker.data_dir} if kind == "path" else {}
    write_actions(broker, writers, 400)
    told = []

    first = replicate(**where, notify=lambda place, offset: told.append((place, offset)))

    check()
    assert (first.batches, first.offset_lag, first.parked, first.is_stopped) == (1, 0, (), False)
    assert 0 < first.refused + first.forks < first.actions <= first.rows
    assert {f"{place.topic}/{place.partition}": offset for place, offset in told} == first.pointers

    write_actions(broker, writers, 100)
    second = replicate(**where)
    check()
    assert 0 < second.rows < first.rows
    assert replicate(**where).rows == 0


@pytest.mark.usefixtures("single_batches")
def test_replication_on_older_spark_continues_after_a_replayed_batch(replicate, check, broker, writers, tmp_path):
    write_actions(broker, writers, 10)
    replicate()
    shutil.rmtree(tmp_path / "checkpoint/commits")  # The driver has died before Spark's commit.
    write_actions(broker, writers, 10)

    assert replicate().offset_lag == 0
    check()


def test_small_micro_batches_produce_the_same_store(broker, writers, replicate, check):
    write_actions(broker, writers, 300)

    assert replicate(path=broker.data_dir, bytes_per_batch=4_000).batches > 5

    check()


def test_new_checkpoint_resumes_from_the_store_pointers(broker, writers, replicate, check, tmp_path):
    write_actions(broker, writers, 100)
    replicate()
    write_actions(broker, writers, 50)

    again = replicate(checkpoint=tmp_path / "new")

    check()
    assert 0 < again.rows < 60
    assert again.offset_lag == 0


def test_new_store_with_an_old_checkpoint_is_filled_completely(broker, writers, replicate, check, tmp_path):
    write_actions(broker, writers, 100)
    replicate()
    write_actions(broker, writers, 20)

    for where in ({}, {"path": broker.data_dir, "checkpoint": tmp_path / "by path"}):
        replicate(**where, store=f"sqlite:{tmp_path}/first.db")
        (tmp_path / "new.db").unlink(missing_ok=True)
        replicate(**where, store=f"sqlite:{tmp_path}/new.db")
        check("new.db")


def test_topics_are_found_by_prefix(broker, replicate):
    for name in ("orders-2", "payments"):
        create_topic(broker, name, 1)
    for name in (TOPIC, "orders-2", "payments"):
        write_actions(broker, RandomWriters(1, name, 1), 20)

    by_prefix = replicate(topic_prefixes=["orders", "nosuch"])

    assert {name.partition("/")[0] for name in by_prefix.pointers} == {TOPIC, "orders-2"}
    assert replicate(topic_prefixes=["nosuch"]).rows == 0
    assert "payments/0" in replicate(topics=["payments"]).pointers


def test_following_job_replicates_a_new_topic(broker, writers, replicate):
    write_actions(broker, writers, 10)
    seen = []

    def note(place, _):
        if not seen:
            create_topic(broker, "orders-new", 1)
            write_actions(broker, RandomWriters(1, "orders-new", 1), 10)
        seen.append(place)

    report = replicate(follow=True, notify=note, is_stopping=lambda: TopicPartition("orders-new", 0) in seen)

    assert report.is_stopped
    assert report.offset_lag == 0


def test_job_stopped_between_batches_exits_cleanly_and_resumes(broker, writers, replicate, check, capfd):
    write_actions(broker, writers, 300)
    told = []

    first = replicate(
        path=broker.data_dir, bytes_per_batch=4_000, progress=told.append, is_stopping=lambda: len(told) > 2
    )

    assert first.is_stopped
    assert first.offset_lag > 0
    assert first.batches == 2
    said = capfd.readouterr()
    assert "Exception" not in said.err + said.out
    assert replicate(path=broker.data_dir).offset_lag == 0
    check()


# --- replays ----------------------------------------------------------------------------------------------------------


def test_replayed_micro_batch_writes_nothing_twice(broker, writers, replicate, check, tmp_path):
    """Simulates a driver crash after the store was written but before Spark committed the micro-batch."""
    write_actions(broker, writers, 200)
    replicate()
    before = rows_in(tmp_path / "spark.db")
    commit = tmp_path / "checkpoint" / "commits" / "0"
    commit.unlink()
    commit.with_name(".0.crc").unlink(missing_ok=True)

    class LaterClock(StandingClock):
        def now_ms(self):
            return super().now_ms() + 1

    again = replicate(clock=LaterClock())

    assert (again.batches, again.rows) == (1, 0)
    assert rows_in(tmp_path / "spark.db") == before
    check()


def test_task_that_outlives_its_failed_source_loses_no_event(broker, writers, replicate, check, monkeypatch):
    """The task gets half of its rows, and writes them only after the next run has read the store's pointers."""

    def fail_halfway(batch, assignment):
        rows = batch.where("offset < 50").toArrow().to_batches()
        late_tasks.append(replicate_rows(rows, assignment=assignment))
        raise ExactlogError("the source failed")

    def finish_late_task(_progress):
        while late_tasks:
            list(late_tasks.pop())

    write_actions(broker, writers, 300)
    late_tasks = []
    with monkeypatch.context() as patch:
        patch.setattr(driver, "_of_tasks", fail_halfway)
        with pytest.raises(ExactlogError, match="the source failed"):
            replicate()

    assert replicate(progress=finish_late_task).offset_lag == 0

    check()


def test_one_task_writes_all_partitions_to_sqlite(spark, broker, writers, replicate, check, *, monkeypatch):
    """Several tasks would wait for each other's lock, and a backlog would make them time out."""

    def count_task(rows, *, assignment):
        tasks.add(1)
        return replicate_rows(rows, assignment=assignment)

    tasks = spark.sparkContext.accumulator(0)
    monkeypatch.setattr(driver, "replicate_rows", count_task)
    write_actions(broker, writers, 40)
    with Journals.open_sync(broker.bootstrap_servers) as journals:  # Small partitions would share a task anyway.
        for _ in range(10):
            journals[TOPIC, "scan"].append([os.urandom(500_000)])

    assert replicate().batches == tasks.value == 1
    check()


def test_upgrade_steps_find_and_repair_events_that_a_pointer_has_passed(spark, broker, replicate, tmp_path):
    def findings(store):
        report = verify_store(spark, store=store, bootstrap=address)
        return {(each.id, each.kind, each.seq_nr) for partition in report.partitions for each in partition.findings}

    address = broker.bootstrap_servers
    old, new = f"sqlite:{tmp_path}/old.db", f"sqlite:{tmp_path}/new.db"
    with Journals.open_sync(address, store=old) as journals:
        for name in "abcdef":
            journals[TOPIC, name].append(["placed"])
            journals[TOPIC, name].snapshot("placed")
        replicate_embedded(broker, tmp_path / "old.db", TOPIC)
        journals[TOPIC, "a"].append(["paid"])
        journals[TOPIC, "lost"].append(["placed"])
    with closing(sqlite3.connect(tmp_path / "old.db")) as connection, connection:  # as a failed task of 1.0.0rc1 did
        for partition, last in log_ends(broker, TOPIC).items():
            connection.execute("UPDATE pointer2 SET offset = ? WHERE partition = ?", (last, partition))
    with Journals.open_sync(address, store=old) as journals:  # This writer does not see the payment.
        journals[TOPIC, "a"].append(["cancelled"])
        journals[TOPIC, "a"].snapshot("cancelled")
    replicate(store=old)

    assert findings(old) == {("lost", "journal-missing", None), ("a", "head-differs", None), ("a", "event-differs", 2)}
    replicate(store=new, checkpoint=tmp_path / "new")
    with Journals.open_sync(address, store=new) as journals:
        journals.copy_snapshots(TOPIC, old)
        journals[TOPIC, "a"].delete_snapshots(2**63 - 1, first=2)

        assert findings(new) == set()
        assert [len(list(journals[TOPIC, name].read())) for name in ("a", "lost")] == [2, 1]
        assert {journals[TOPIC, name].latest_snapshot().state for name in "abcdef"} == {"placed"}


# --- malformed records ------------------------------------------------------------------------------------------------


def pointers_of(report):
    return {int(name.partition("/")[2]): offset for name, offset in report.pointers.items()}


def test_malformed_record_is_quarantined_until_skipped(broker, writers, replicate, check, tmp_path):
    write_actions(broker, writers, 60, extra=[poison(writers, "journal-1")])
    write_actions(broker, writers, 60)
    metrics = ReplicationMetrics()

    first = replicate(metrics=metrics)

    parked = first.parked[0]  # conditional purges of other journals wait after it
    assert (parked.key_id, parked.place) == ("journal-1", TopicPartition(TOPIC, writers.place("journal-1")))
    assert first.pointers[f"{TOPIC}/{parked.place.partition}"] == parked.offset - 1
    assert metrics.snapshot()["exactlog_replicator_actions_total"] == first.actions
    assert check(pointers=pointers_of(first)) == first.parked

    write_actions(broker, writers, 60)  # the next run finds it again, and later actions wait too
    second = replicate()
    assert second.parked[0] == parked
    assert check(pointers=pointers_of(second)) == second.parked

    skipped = [SkippedRecord(parked.place, parked.offset)]
    assert replicate(skipped=skipped).parked == ()
    check(skipped=skipped)


def test_quarantine_persists_across_micro_batches(broker, writers, replicate, check):
    write_actions(broker, writers, 30, extra=[poison(writers, "journal-1")])
    write_actions(broker, writers, 200)

    report = replicate(path=broker.data_dir, bytes_per_batch=3_000)

    assert report.batches > 4
    assert report.parked[0].key_id == "journal-1"
    assert check(pointers=pointers_of(report)) == report.parked


# --- errors -----------------------------------------------------------------------------------------------------------


def trim(broker, offset, *, partition=0):
    import confluent_kafka
    from confluent_kafka.admin import AdminClient

    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    for future in admin.delete_records([confluent_kafka.TopicPartition(TOPIC, partition, offset)]).values():
        future.result(30)


def remake(broker, partitions=PARTITIONS):
    from confluent_kafka.admin import AdminClient

    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    admin.delete_topics([TOPIC])[TOPIC].result(30)
    create_topic(broker, TOPIC, partitions)


def one_sentence(raised):
    assert "\n" not in str(raised.value)
    assert raised.value.hint
    return str(raised.value)


def test_deleted_unreplicated_records_raise_head_lost(broker, writers, replicate, tmp_path):
    write_actions(broker, writers, 100)
    pointers = replicate().pointers
    write_actions(broker, writers, 100)
    before = rows_in(tmp_path / "spark.db")
    lost_to = pointers[f"{TOPIC}/0"] + 5
    trim(broker, lost_to + 1)

    for where in ({}, {"checkpoint": tmp_path / "new"}, {"path": broker.data_dir, "checkpoint": tmp_path / "by path"}):
        with pytest.raises(HeadLost) as raised:
            replicate(**where)
        wanted = f"orders-0: offsets {pointers[f'{TOPIC}/0'] + 1} to {lost_to} "
        assert one_sentence(raised).startswith(wanted)
    assert rows_in(tmp_path / "spark.db") == before


def test_records_deleted_during_a_run_raise_head_lost(broker, writers, replicate):
    write_actions(broker, writers, 100)

    def lose_some(place, offset):
        write_actions(broker, writers, 100)
        trim(broker, offset + 10, partition=place.partition)

    with pytest.raises(HeadLost) as raised:
        replicate(path=broker.data_dir, follow=True, notify=lose_some)
    assert "accept-log" in raised.value.hint


@pytest.mark.parametrize("count", [10, 300], ids=["shorter", "longer"])
def test_recreated_topic_is_rejected(broker, writers, replicate, tmp_path, count):
    write_actions(broker, writers, 100)
    replicate()
    before = rows_in(tmp_path / "spark.db")
    remake(broker)
    write_actions(broker, RandomWriters(7, TOPIC, PARTITIONS), count)

    with pytest.raises(OtherLogError) as raised:
        replicate()
    assert re.search(r"topic orders .*recreated", one_sentence(raised))
    with pytest.raises(OtherLogError if count == 10 else StoreMismatch):
        replicate(checkpoint=tmp_path / "new")
    assert rows_in(tmp_path / "spark.db") == before


def test_changed_partition_count_is_rejected(broker, writers, replicate):
    from confluent_kafka.admin import AdminClient, NewPartitions

    write_actions(broker, writers, 30)
    replicate()
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    admin.create_partitions([NewPartitions(TOPIC, 5)])[TOPIC].result(30)
    write_actions(broker, RandomWriters(2, TOPIC, 5), 30)

    with pytest.raises(Repartitioned) as raised:
        replicate()
    assert re.search(r"topic orders .* 2 partitions.* 5\b", one_sentence(raised))


def test_checkpoint_of_another_query_source_or_version_is_rejected(spark, broker, writers, replicate, tmp_path):
    write_actions(broker, writers, 10)
    other = spark.readStream.format("exactlog").option("path", str(broker.data_dir)).load()
    query = other.writeStream.format("memory").queryName("other").option("checkpointLocation", str(tmp_path / "other"))
    query.trigger(availableNow=True).start().awaitTermination()

    with pytest.raises(OtherQueryError) as raised:
        replicate(checkpoint=tmp_path / "other")
    assert "another query" in one_sentence(raised)

    replicate()
    with pytest.raises(OtherQueryError) as raised:
        replicate(path=broker.data_dir)
    assert re.search(r"replicate-journal .*broker.*replicate-journal .*directory", one_sentence(raised))
    page = tmp_path / "checkpoint" / "exactlog-journal.json"
    page.write_text(page.read_text().replace('"v":1', '"v":2'))
    with pytest.raises(OtherQueryError, match="layout 2"):
        replicate()


def test_second_replicator_on_the_same_store_is_detected(broker, writers, replicate, tmp_path):
    write_actions(broker, writers, 200)
    told = []

    def interfere(line):
        if line.startswith("batch") and not told:
            told.append(line)
            replicate(checkpoint=tmp_path / "second", path=broker.data_dir)

    with pytest.raises(OtherReplicatorError) as raised:
        replicate(path=broker.data_dir, bytes_per_batch=4_000, progress=interfere)
    assert "another replicator" in one_sentence(raised)


def test_spark_and_in_process_replicators_can_take_turns(broker, writers, replicate, check, tmp_path):
    write_actions(broker, writers, 60)
    replicate_embedded(broker, tmp_path / "spark.db", TOPIC)
    write_actions(broker, writers, 60)
    first = replicate()
    assert 0 < first.rows < 80
    check()

    write_actions(broker, writers, 60)
    replicate_embedded(broker, tmp_path / "spark.db", TOPIC)
    trim(broker, first.pointers[f"{TOPIC}/0"] + 5)  # past the checkpoint, but not past the store
    before = rows_in(tmp_path / "spark.db")
    with pytest.raises(OtherQueryError) as raised:
        replicate()
    assert "deleted" in one_sentence(raised)
    assert replicate(checkpoint=tmp_path / "new").rows == 0
    assert rows_in(tmp_path / "spark.db") == before


def test_newer_store_is_rejected_and_unchanged(broker, writers, replicate, tmp_path):
    write_actions(broker, writers, 10)
    replicate()
    with closing(sqlite3.connect(tmp_path / "spark.db")) as connection, connection:
        connection.execute("UPDATE setting SET value = '999'")
    before = rows_in(tmp_path / "spark.db")
    write_actions(broker, writers, 10)

    with pytest.raises(NewerSchemaError) as raised:
        replicate()
    assert "schema version 999" in one_sentence(raised)
    assert rows_in(tmp_path / "spark.db") == before


def test_unavailable_store_fails_the_run_and_the_next_resumes(broker, writers, replicate, check, tmp_path):
    write_actions(broker, writers, 100)
    with pytest.raises(Retriable) as raised:
        replicate(store=f"sqlite:{tmp_path}/nosuch/j.db")
    assert "unable to open database file" in one_sentence(raised)

    with closing(sqlite3.connect(tmp_path / "spark.db", isolation_level=None, check_same_thread=False)) as other:

        def take_the_store(line):
            if line.startswith("batch 1"):
                other.execute("BEGIN IMMEDIATE")

        with pytest.raises(Retriable) as raised:
            replicate(path=broker.data_dir, bytes_per_batch=4_000, progress=take_the_store)
    assert "database is locked" in one_sentence(raised)
    assert replicate(path=broker.data_dir).offset_lag == 0
    check()


def test_store_url_that_tasks_cannot_open_is_rejected(replicate):
    with pytest.raises(StoreUrlError, match="memory"):
        replicate(store="memory:")
    with pytest.raises(StoreUrlError, match="host"):
        replicate(store="sqlite://host/file")
