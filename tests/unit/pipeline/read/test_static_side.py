"""A batch read whose tasks are planned once, and then run in each micro-batch of a stream. It needs no JVM."""

import msgspec
import pytest
from pyspark import SparkFiles, TaskContext, cloudpickle
from pyspark.sql.types import StructType

from exactlog.core.model.errors import LogChangedError, OffsetOutOfRangeError
from exactlog.core.model.ids import TopicPartition
from exactlog.log import compact_topics
from exactlog.pipeline.data_source import ExactlogDataSource
from exactlog.pipeline.read.catalog_tables import table_schema
from exactlog.pipeline.read.read_options import VIEW_EXTENTS
from exactlog.pipeline.read.source import Extent
from exactlog.pipeline.write.sink_transaction import driver_client
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker

TOPIC = "customers"
both_sources = pytest.mark.parametrize("source", ["bootstrap", "path"], indirect=True)


@pytest.fixture
def broker(tmp_path):
    with Broker(data_dir=tmp_path / "data") as running:
        config = {"cleanup.policy": "compact,delete", "retention.ms": -1, "segment.bytes": 150}
        running.create_topic(TOPIC, config=config)
        yield running


@pytest.fixture
def source(request, broker):
    name = getattr(request, "param", "bootstrap")
    return {name: broker.bootstrap_servers if name == "bootstrap" else str(broker.data_dir)}


@pytest.fixture(autouse=True)
def spark_folders(tmp_path, monkeypatch):
    monkeypatch.setattr(SparkFiles, "getRootDirectory", lambda: str(tmp_path / "driver"))
    monkeypatch.setenv("SPARK_LOCAL_DIRS", str(tmp_path / "executor"))


class Frame:
    def __init__(self, options, schema=None):
        reader = ExactlogDataSource(options).reader(schema or StructType().add("value", "binary"))
        self._reader, self.tasks = cloudpickle.loads(cloudpickle.dumps((reader, reader.partitions() or [None])))

    def column(self, micro_batch, name="value", *, tasks=slice(None), run="first", is_in_function=False):
        """Run the tasks in a micro-batch, or with None outside a stream."""
        context = object.__new__(TaskContext)
        context._localProperties = {
            "sql.streaming.queryId": None if micro_batch is None else "query",
            "streaming.sql.batchId": str(micro_batch),
            "spark.jobGroup.id": run,
            "spark.sql.execution.root.id": "1",
            "spark.sql.execution.id": "2" if is_in_function else "1",
        }
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(TaskContext, "_taskContext", context)
            batches = [batch for task in self.tasks[tasks] for batch in self._reader.read(task)]
        return sorted(int(cell) for batch in batches for cell in batch[name].to_pylist())


def write(broker, *values, partition=0):
    for value in values:
        broker.produce(TOPIC, value, key=value % 10, partition=partition)


def administer(broker, work):
    with driver_client(WriteOptions(bootstrap=broker.bootstrap_servers, topic=TOPIC)) as thread:
        thread.run(work)


def trim(broker, offset):
    administer(broker, lambda client: client.delete_records({TopicPartition(TOPIC, 0): offset}))


def grow(broker, count):
    administer(broker, lambda client: client.create_partitions(TOPIC, count))


def view_up_to(end_offset):
    return {VIEW_EXTENTS: msgspec.json.encode([(TopicPartition(TOPIC, 0), Extent(0, end_offset))]).decode()}


def compact(broker):
    broker.stop()
    compact_topics(broker.data_dir)
    broker.start()


@both_sources
@pytest.mark.parametrize(("selector", "planned"), [("subscribe", 0), ("subscribe", 4), ("topics", 4)])
def test_read_follows_appends_trims_compaction_and_new_partitions(
    broker, source, selector, planned, *, capsys, tmp_path
):
    write(broker, *range(planned))
    frame = Frame({**source, selector: TOPIC, "maxRecordsPerPartition": "2"})
    write(broker, *range(planned, 6))
    assert (frame.column(0), frame.column(None)) == ([0, 1, 2, 3, 4, 5], list(range(planned)))

    trim(broker, 3)
    grow(broker, 2)
    write(broker, 9, partition=1)
    assert frame.column(1) == [3, 4, 5, 9]

    write(broker, 13, 6, 7, 8)
    compact(broker)
    assert frame.column(2) == [4, 5, 6, 7, 8, 9, 13]
    assert "warning" not in capsys.readouterr().err
    assert len(list(tmp_path.glob("executor/*/*/extents/*"))) == 1


@both_sources
def test_trim_and_compaction_during_a_micro_batch_do_not_fail_it(broker, source):
    write(broker, 0, 1, 2, 3, 13, 5, 6, 7)
    frame = Frame({**source, "subscribe": TOPIC})
    frame.column(0)

    trim(broker, 2)
    assert frame.column(0) == [2, 3, 5, 6, 7, 13]
    compact(broker)
    assert {2, 5, 6, 7, 13} <= set(frame.column(0))


@both_sources
def test_table_follows_and_numbers_its_rows_without_gaps(broker, source):
    write(broker, 0, 1, 2, 3)
    options = {**source, "topics": TOPIC, "maxRecordsPerPartition": "2"}
    frame = Frame({}, table_schema({f"option.{name}": text for name, text in options.items()}))

    write(broker, 4, 5)
    trim(broker, 1)

    assert (frame.column(0), frame.column(0, "row_seq")) == ([1, 2, 3, 4, 5], [0, 1, 2, 3, 4])


def test_executors_that_see_the_log_at_different_times_read_each_record_once(broker, source, monkeypatch, tmp_path):
    grow(broker, 3)
    write(broker, 0, 1, 2, 3)
    write(broker, 4, partition=2)
    frame = Frame({**source, "subscribe": TOPIC, "maxRecordsPerPartition": "2"})
    found = frame.column(0, tasks=slice(1))

    for partition in range(3):
        write(broker, 5 + partition, partition=partition)
    monkeypatch.setenv("SPARK_LOCAL_DIRS", str(tmp_path / "other"))

    assert found + frame.column(0, tasks=slice(1, None)) == list(range(8))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"startingOffsets": '{"customers": {"0": 1}}', "endingOffsets": '{"customers": {"0": -1}}'}, [1, 2, 3]),
        ({"startingOffsetsByTimestamp": '{"customers": {"0": 5}}', "endingOffsets": "latest"}, [0, 1, 2, 3]),
        ({"startingTimestamp": "5"}, [0, 1, 2, 3]),
        ({"since": "-1h"}, [0, 1, 2, 3]),
        ({"endingOffsets": '{"customers": {"0": 2}}'}, [0, 1]),
        ({"until": "2200-01-01T00:00Z"}, [0, 1]),
    ],
)
def test_read_keeps_its_start_and_follows_unless_it_has_an_end(broker, source, options, expected, capsys):
    write(broker, 0, 1)
    frame = Frame({**source, "subscribe": TOPIC, **options})

    grow(broker, 3)
    write(broker, 2)
    write(broker, 3, partition=1)

    assert (frame.column(0), "warning" in capsys.readouterr().err) == (expected, False)


@pytest.mark.parametrize("selector", ["subscribe", "topics"])
def test_read_of_one_micro_batchs_function_stays_fixed_without_a_warning(broker, source, selector, capsys):
    write(broker, 0)
    frame = Frame({**source, selector: TOPIC})
    frame.column(7, is_in_function=True)
    write(broker, 1)

    assert (frame.column(7, is_in_function=True), "warning" in capsys.readouterr().err) == ([0], False)
    trim(broker, 1)
    with pytest.raises(OffsetOutOfRangeError):
        frame.column(7, is_in_function=True)


def test_restarted_micro_batch_reads_the_current_records(broker, source):
    frame = Frame({**source, "subscribe": TOPIC})
    frame.column(0)
    write(broker, 1)

    assert frame.column(0, run="second") == [1]


@pytest.mark.parametrize("is_in_function", [False, True])
@pytest.mark.parametrize("values", [[], [0, 1]])
def test_view_in_a_stream_stays_a_snapshot_and_warns_once(broker, source, values, is_in_function, capsys):
    write(broker, *values)
    write(broker, 2)
    frame = Frame({**source, "topics": TOPIC, "maxRecordsPerPartition": "1", **view_up_to(len(values))})

    assert [frame.column(number, is_in_function=is_in_function) for number in range(3)] == [values] * 3
    assert capsys.readouterr().err.count("a snapshot of customers") == 1


def replace_keys_and_compact(broker):
    write(broker, 10, 11, 5, 6, 7, 8)
    compact(broker)


@pytest.mark.parametrize("micro_batch", [None, 0])
def test_read_fails_if_compaction_has_taken_its_keys(broker, source, micro_batch):
    write(broker, 0, 1, 2)
    frame = Frame({**source, "topics": TOPIC, "maxRecordsPerPartition": "1"})
    assert frame.column(micro_batch) == [0, 1, 2]

    replace_keys_and_compact(broker)

    with pytest.raises(LogChangedError):
        frame.column(micro_batch)


@both_sources
@pytest.mark.parametrize(("start", "remaining"), [(1, [1, 2]), (4, [])])
def test_view_starts_at_the_oldest_record_that_remains_at_its_first_query(broker, source, start, remaining):
    write(broker, 0, 1, 2, 3, 4)
    trim(broker, start)

    assert Frame({**source, "topics": TOPIC, **view_up_to(3)}).column(None) == remaining


def test_view_fails_if_compaction_takes_its_keys_before_its_first_query(broker, source):
    write(broker, 0, 1, 2)
    replace_keys_and_compact(broker)

    with pytest.raises(LogChangedError):
        Frame({**source, "topics": TOPIC, **view_up_to(3)}).column(None)


@pytest.mark.parametrize("options", [{"failOnDataLoss": "false"}, {"endingOffsets": '{"customers": {"0": 3}}'}])
def test_read_that_accepts_loss_or_names_its_end_returns_the_remaining_records(broker, source, options, capsys):
    write(broker, 0, 1, 2)
    frame = Frame({**source, "topics": TOPIC, **options})

    replace_keys_and_compact(broker)

    assert frame.column(None) == [2]
    assert ("data loss" in capsys.readouterr().err) == ("failOnDataLoss" in options)


def test_compaction_that_takes_no_record_of_a_read_does_not_fail_it(broker, source):
    write(broker, 0, 1, 2)
    frame = Frame({**source, "topics": TOPIC})

    write(broker, 3, 13, 5, 6, 7, 8)
    compact(broker)

    assert frame.column(None) == [0, 1, 2]
