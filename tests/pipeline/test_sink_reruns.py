"""An exactly-once write commits one computation of its rows, whatever Spark runs again.

Shuffle files and cached blocks are lost while rows with random keys are written.
"""

import json
import time
import uuid
from pathlib import Path

import pytest
from deltalake import DeltaTable
from pyspark import TaskContext
from pyspark.sql import functions as sf

from exactlog.log import open_partition
from exactlog.pipeline import exactly_once, exactly_once_sink, export_delta, session, write_exactly_once
from exactlog.pipeline.errors import ExecutorLostError
from exactlog.pipeline.spark.rerun_comparison import COMPARISON
from exactlog.testing import Broker
from tests.support.written_topics import committed_values

pytestmark = [pytest.mark.peer, pytest.mark.timeout(600)]

NEW_UUID = "reflect('java.util.UUID', 'randomUUID')"
ROWS = 200
WRITERS = 3
"""One more than the session has cores, so the last writer starts when another has finished."""


@pytest.fixture
def write(caplog):
    """Return a function that writes events, checks that the topic has each once, and returns the number of repeats."""

    def run(rows, **more):
        target = {"bootstrap": broker.bootstrap_servers, "topic": "events", "txn_app_id": "job", "txn_version": 1}
        assert write_exactly_once(rows, **target, key_column="event", tasks_max=WRITERS, **more)
        values = committed_values(broker.bootstrap_servers, "events")
        assert sorted(json.loads(value)["id"] for value in values) == list(range(ROWS))
        return caplog.text.count("writing batch 1 of txnAppId job again")

    with Broker() as broker:
        broker.create_topic("events", WRITERS)
        yield run


@pytest.fixture
def comparison_off(spark):
    """Give the session the default of Spark 4.1."""
    spark.conf.set(COMPARISON, "false")
    yield
    spark.conf.set(COMPARISON, "true")


@pytest.fixture
def without_comparison(comparison_off, monkeypatch):
    """Make Spark behave as 4.0 does, because its own check would hide a fault of the sink's."""
    monkeypatch.setattr(exactly_once, "compare_reruns", lambda _: None)


@pytest.fixture
def lost_shuffle(spark, tmp_path, monkeypatch):
    """Delete the shuffle files once, after the first two writers have written and before the third starts."""
    folder = block_folder(spark)

    def write_and_lose(rows, **named):
        report = exactly_once._write_task(rows, **named)  # The worker's module is not patched.
        if not (tmp_path / "lost").exists():
            (tmp_path / f"written-{uuid.uuid4()}").touch()
            while len(list(tmp_path.glob("written-*"))) < 2:
                time.sleep(0.01)
            for file in folder.glob("*/shuffle_*"):
                file.unlink(missing_ok=True)
            (tmp_path / "lost").touch()
        return report

    monkeypatch.setattr(exactly_once, "_write_task", write_and_lose)


def block_folder(spark):
    return Path(spark._jsc.sc().env().blockManager().diskBlockManager().localDirsString()[0])


def random_events(spark):
    """Return rows whose keys differ in each computation. Spark's own `uuid()` has a seed, and would repeat them."""
    return spark.range(0, ROWS, 1, 1).withColumn("event", sf.expr(NEW_UUID))


@pytest.mark.usefixtures("without_comparison", "lost_shuffle")
@pytest.mark.parametrize("order_by", [[], ["id"]], ids=["packed", "sorted"])
def test_batch_is_repeated_if_a_lost_shuffle_gets_other_rows(spark, write, order_by):
    assert write(random_events(spark), order_by=order_by) == 1


@pytest.mark.usefixtures("lost_shuffle")
def test_batch_is_repeated_if_spark_rejects_a_changed_shuffle(spark, write):
    assert write(random_events(spark)) == 1


@pytest.fixture
def lost_blocks(spark, monkeypatch):
    """Make each attempt cache its rows, as a waiting run does. Remove one block and its shuffle after the first."""
    lost = []

    def wait_and_lose(*_, prepare):
        earlier = set(block_folder(spark).glob("*/rdd_*_0"))
        prepare()
        if not lost:
            lost.extend(set(block_folder(spark).glob("*/rdd_*_0")) - earlier)
            environment = spark._jsc.sc().env()
            block = getattr(spark._jvm, "org.apache.spark.storage.BlockId").apply(lost[0].name)
            environment.blockManager().removeBlock(block, True)
            environment.mapOutputTracker().removeOutputsOnExecutor("driver")

    monkeypatch.setattr(exactly_once, "wait_for_turn", wait_and_lose)
    return lost


@pytest.mark.usefixtures("without_comparison", "lost_blocks")
def test_batch_is_repeated_with_a_new_cache_if_a_lost_block_gets_other_rows(spark, write):
    assert write(random_events(spark)) == 1


@pytest.mark.parametrize("order_by", [[], ["id"]], ids=["packed", "sorted"])
def test_rerun_with_the_same_bytes_costs_no_repeat(spark, write, lost_blocks, order_by):
    two_tasks = spark.range(0, 2 * ROWS, 1, 2).where(f"id < {ROWS}")  # The second has no rows.

    assert write(two_tasks.selectExpr("id", "string(nullif(id % 7, 0)) AS event"), order_by=order_by) == 0
    assert len(lost_blocks) == 1


# --- a user's own shuffle ---------------------------------------------------------------------------------------------


def with_lost_shuffle(events, marks):
    """Shuffle rows into three tasks, and lose that shuffle's files once, when the first two have read their part."""
    folder = block_folder(events.sparkSession)
    earlier = set(folder.glob("*/shuffle_*"))

    def read_and_lose(batches):
        own = set(folder.glob("*/shuffle_*.index")) - earlier
        rows = list(batches)
        if not (marks / "lost").exists():
            (marks / f"read-{TaskContext.get().partitionId()}").touch()
            while len(list(marks.glob("read-*"))) < 2:
                time.sleep(0.01)
            for file in own:
                file.unlink(missing_ok=True)
            (marks / "lost").touch()
        yield from rows

    return events.repartition(3, "event").mapInArrow(read_and_lose, events.schema)


@pytest.mark.usefixtures("comparison_off")
def test_export_commits_nothing_if_the_shuffle_of_its_transform_changes(spark, tmp_path):
    def transform(records):
        return with_lost_shuffle(records.selectExpr("id", f"{NEW_UUID} AS event"), tmp_path)

    with open_partition(tmp_path / "topic=orders-part=0") as table:
        table.append([b'{"id":%d}' % number for number in range(ROWS)])
    source = {"path": tmp_path / "topic=orders-part=0", "schema": "id BIGINT", "flatten": True}

    with pytest.raises(ExecutorLostError):
        export_delta(spark, **source, target=tmp_path / "lake", transform=transform)
    export_delta(spark, **source, target=tmp_path / "lake", transform=transform)

    assert sorted(DeltaTable(tmp_path / "lake").to_pyarrow_dataset().to_table()["id"].to_pylist()) == list(range(ROWS))


@pytest.mark.usefixtures("comparison_off")
def test_write_is_exact_if_the_shuffle_of_its_input_changes(spark, write, tmp_path):
    write(with_lost_shuffle(random_events(spark), tmp_path))

    assert (tmp_path / "lost").exists()
    assert spark.conf.get(COMPARISON) == "true"


@pytest.mark.usefixtures("comparison_off")
def test_new_sink_and_session_turn_the_comparison_on_before_a_stream_starts(spark):
    exactly_once_sink(bootstrap="127.0.0.1:9", topic="events", txn_app_id="job")
    assert spark.conf.get(COMPARISON) == "true"
    assert session(config={COMPARISON: "false"}).conf.get(COMPARISON) == "true"


@pytest.mark.usefixtures("comparison_off")
def test_stream_that_started_without_the_comparison_on_a_cluster_gets_a_warning(spark, tmp_path, caplog):
    def publish(rows, number):
        rows.sparkSession._jsparkSession.sessionState().conf().setConfString("spark.master", "local-cluster[2,1,1024]")
        for name in ("sales", "refunds"):
            exactly_once_sink(bootstrap=broker.bootstrap_servers, topic=name, txn_app_id=name)(rows, number)

    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "monday").write_text("tea")
    writer = spark.readStream.text(str(tmp_path / "in")).writeStream.foreachBatch(publish)
    with Broker() as broker:
        writer.trigger(availableNow=True).start(checkpointLocation=str(tmp_path / "checkpoint")).awaitTermination()

    assert caplog.text.count(COMPARISON) == 1
