"""An exactly-once write commits one computation of its rows, whatever Spark runs again."""

import json
import time
import uuid
from pathlib import Path

import pytest
from pyspark.sql import functions as sf

from exactlog.pipeline import exactly_once, write_exactly_once
from exactlog.testing import Broker
from tests.support.written_topics import committed_values

pytestmark = [pytest.mark.peer, pytest.mark.timeout(600)]

ROWS = 200
WRITERS = 3
"""One more than the session has cores, so the last writer starts when another has finished."""
COMPARISON = "spark.sql.shuffle.orderIndependentChecksum.enableFullRetryOnMismatch"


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
def without_comparison(spark):
    """Make Spark behave as 4.0 does, because its own check would hide a fault of the sink's."""
    spark.conf.set(COMPARISON, "false")
    yield
    spark.conf.set(COMPARISON, "true")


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
    return spark.range(0, ROWS, 1, 1).withColumn("event", sf.expr("reflect('java.util.UUID', 'randomUUID')"))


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
