"""A stream uses one writer only after ten batches that were small in rows and in bytes."""

import uuid

import pyarrow as pa
import pytest

from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.recent_batches import SMALL_BYTES_MAX, SMALL_ROWS_MAX, RecentBatches, recent_batches
from exactlog.pipeline.write.sink_transaction import begin
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker


@pytest.mark.parametrize(("count", "size"), [(SMALL_ROWS_MAX // 2 + 1, 1), (4, SMALL_BYTES_MAX // 8)])
def test_batch_with_many_rows_or_bytes_restarts_the_count(count, size):
    with Broker() as broker:
        options = WriteOptions(bootstrap=broker.bootstrap_servers, topic="t")
        over_half = write_alone(options, begin(options, "t"), [pa.record_batch({"value": [b"x" * size] * count})])
    recent = RecentBatches()

    for _ in range(2):
        for _ in range(10):
            assert not recent.expects_small()
            recent.add([over_half])
        assert recent.expects_small()
        recent.add([over_half, over_half])


def test_each_run_and_topic_of_a_stream_has_its_own_history_and_a_batch_job_has_none():
    app_id = uuid.uuid4().hex

    def history(topic, query, run):
        return recent_batches(WriteOptions(bootstrap="", topic=topic, txn_app_id=app_id), BatchId(0, query, run=run))

    history("sales", "query", "first").add([])
    history("sales", None, None).add([])

    assert history("sales", "query", "first").has_written
    assert not history("sales", "query", "second").has_written
    assert not history("refunds", "query", "first").has_written
    assert not history("sales", None, None).has_written
