"""Real Spark queries notice a restore of their source or their target, also after the log has grown again."""

from contextlib import closing

import pytest

from exactlog.client import NewRecord
from exactlog.pipeline import OtherLogError, TargetChangedError, copy_topics, explain
from tests.contract.positions.logs import ChangingLog

pytestmark = pytest.mark.peer


@pytest.fixture
def logs(tmp_path):
    with closing(ChangingLog(tmp_path / "source")) as source, closing(ChangingLog(tmp_path / "target")) as target:
        source.create(["orders"])
        target.create(["orders"])
        yield source, target


def write(log, *values):
    log.transact({"orders": [NewRecord(value.encode()) for value in values]})


def test_copy_stops_at_a_restore_of_either_log_until_the_loss_is_accepted(spark, logs, tmp_path):
    source, target = logs

    def copy(**more):
        given = {"bootstrap": source.broker.bootstrap_servers, "to": target.broker.bootstrap_servers, "txn_app_id": "a"}
        copy_topics(spark, checkpoint=tmp_path / "checkpoint", **given | more)

    write(source, "v1")
    restore_source = source.back_up()
    write(source, "lost in the source")
    copy()
    restore_source()
    write(source, "w2", "w3", "w4")
    with pytest.raises(OtherLogError):
        copy()
    restore_target = target.back_up()
    copy(fail_on_data_loss=False)
    assert target.values("orders") == ["v1", "lost in the source", "w2", "w3", "w4"]

    restore_target()
    write(source, "w5")
    with pytest.raises(TargetChangedError):
        copy()
    copy(txn_app_id="b")
    assert target.values("orders") == ["v1", "lost in the source", "w5"]


def test_stream_writer_stops_at_a_restore_of_its_target(spark, logs, tmp_path):
    source, target = logs

    def run():
        rows = spark.readStream.format("exactlog").option("path", str(source.data_dir)).load().select("value")
        options = {"bootstrap": target.broker.bootstrap_servers, "topic": "orders", "txnAppId": "a"}
        writer = rows.writeStream.format("exactlog").options(**options, checkpointLocation=str(tmp_path / "checkpoint"))
        writer.trigger(availableNow=True).start().awaitTermination()

    restore = target.back_up()
    write(source, "lost in the target")
    run()
    restore()
    write(target, "of", "another", "producer")
    write(source, "next")

    with pytest.raises(Exception, match="has lost rows") as raised:
        run()
    assert isinstance(explain(raised.value), TargetChangedError)
    assert target.values("orders") == ["of", "another", "producer"]
