"""Which reads split a large partition among tasks. The partition is above the real limits, in bytes and in offsets."""

from contextlib import nullcontext

import pytest

from exactlog.core.model.errors import InvariantError
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.pipeline.read import stream_reader
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.planning import plan_tasks
from exactlog.pipeline.read.read_options import options_of_ordered_batches
from exactlog.testing import Broker, ErrorCode
from tests.support.partitions import FIRST_MS
from tests.support.raw_client import RawClient
from tests.support.spark_schemas import schema_of
from tests.support.stream_queries import StreamQuery

OF_JOB = {"topics": "t", **options_of_ordered_batches(2**30)}


@pytest.fixture(scope="module")
def broker():
    batch = build_batch([NewRecord(b"v" * 130, timestamp_ms=FIRST_MS)] * 7_000)
    with Broker() as running, RawClient(running.port) as raw:
        topic = raw.create_topic("t", retention_ms=-1)
        for _ in range(72):
            raw.produce(topic, batch)
        yield running


@pytest.fixture(params=["path", "broker", "broker that hides sizes"])
def log(request, broker):
    if request.param == "path":
        yield {"path": str(broker.data_dir)}
        return
    is_hidden = request.param != "broker"
    with broker.faults.fail("DescribeLogDirs", ErrorCode.CLUSTER_AUTHORIZATION_FAILED) if is_hidden else nullcontext():
        yield {"bootstrap": broker.bootstrap_servers, "startingOffsets": "earliest"}


def batch_tasks(options):
    return BatchReader(schema_of("offset"), options).partitions()


def replayed_tasks(options):
    """Plan a micro-batch after a restart, when the reader has not sampled the size of any record."""
    query = StreamQuery(("offset",), **options).restart()
    try:
        start = query.reader.initialOffset()
        end = query.reader.latestOffset(start, query.reader.getDefaultReadLimit())
        return query.restart().reader.partitions(start, end)
    finally:
        query.reader.stop()


@pytest.mark.parametrize("plan", [batch_tasks, replayed_tasks])
@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({"subscribe": "t"}, 1),
        ({"subscribePattern": "^t$"}, 1),
        ({"assign": '{"t": [0]}'}, 1),
        ({"subscribe": "t", "maxBytesPerPartition": "64m"}, 2),
        ({"subscribe": "t", "minPartitions": "3"}, 3),
        ({"subscribe": "t", "maxRecordsPerPartition": "130000"}, 4),
        ({"topics": "t"}, 2),
        ({"topics": "t", "maxBytesPerPartition": "128m"}, 1),
    ],
)
def test_ported_read_splits_a_partition_only_on_request(log, plan, options, count):
    assert len(plan(log | options)) == count


def test_copy_and_replication_get_one_task_for_a_partition(log):
    (task,) = replayed_tasks(log | OF_JOB)

    assert [(piece.start_offset, piece.end_offset) for piece in task.pieces] == [(0, 504_000)]


def test_plan_that_splits_a_partition_of_such_a_job_fails(broker, monkeypatch):
    monkeypatch.setattr(stream_reader, "plan_tasks", lambda *given, **_: plan_tasks(*given, bytes_max=2**26))

    with pytest.raises(InvariantError, match="topic t, partition 0 was planned for 2 tasks"):
        replayed_tasks({"bootstrap": broker.bootstrap_servers} | OF_JOB)
