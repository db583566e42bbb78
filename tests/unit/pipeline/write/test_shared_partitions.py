"""Several tasks of one transaction write to the same partition of a real broker, without Spark."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pytest
from msgspec.structs import replace

from exactlog.client.wire import transaction_part
from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import UnavailableError
from exactlog.pipeline import Connection, SurplusCommittedError
from exactlog.pipeline.write import late_batches, sink_transaction
from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.sink_transaction import (
    SharedPartitionError,
    UnlikeReportError,
    begin,
    commit,
    driver_client,
)
from exactlog.pipeline.write.task_writer import run_task
from exactlog.pipeline.write.write_options import WriteOptions, parse_write_options
from exactlog.testing import Broker
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.security.least_privilege import assert_names, grant, new_name, properties, secured_broker
from tests.support.written_topics import committed_in

KAFKA = pytest.param("kafka", marks=[pytest.mark.peer, pytest.mark.xdist_group("shared-partitions")])


@pytest.fixture(scope="module", params=[2, 1, KAFKA])
def broker(request):
    """A broker at each level of `transaction.version`, and Apache Kafka."""
    if request.param == "kafka":
        with skip_without_peer():
            kafka_jars()
    with (
        ApacheKafka() if request.param == "kafka" else Broker(config={"transaction.version": request.param}) as running
    ):
        yield running


class Write:
    """One transaction on a new topic with two partitions."""

    def __init__(self, broker, configs=None, **options):
        name = new_name()
        self.options = WriteOptions(bootstrap=broker.bootstrap_servers, topic=name, **options)
        with driver_client(self.options) as thread:
            thread.run(lambda client: client.create_topic(name, partitions=2, config=configs))
        self.transaction = begin(self.options, name)
        self.ends = []

    def task(self, number, *values, partition=0, time_ms=1_000):
        columns = {
            "value": values,
            "partition": pa.array([partition] * len(values), pa.int32()),
            "timestamp": pa.array([time_ms] * len(values), pa.timestamp("ms", "UTC")),
        }
        rows = [pa.record_batch(columns)]
        end = run_task(self.options, self.transaction, BatchId(None, None), rows, spread_from=0, shares_as=number)
        self.ends.append(end)

    def committed(self):
        commit(self.options, self.ends)
        return [each.record for each in committed_in(self.options.bootstrap, self.options.topic)[0]]


@pytest.fixture
def interfere(monkeypatch):
    """Return a function that runs other tasks around the next Produce request. With `after`, its response is lost."""
    send = transaction_part.exchange_produce

    def install(*, before=lambda: None, after=None):
        async def once(*arguments, **named):
            monkeypatch.setattr(transaction_part, "exchange_produce", send)
            await asyncio.to_thread(before)
            response = await send(*arguments, **named)
            if after is None:
                return response
            await asyncio.to_thread(after)
            raise UnavailableError("the connection was closed")

        monkeypatch.setattr(transaction_part, "exchange_produce", once)

    return install


@pytest.mark.sample(1)
def test_sixteen_concurrent_tasks_write_each_row_once_and_in_their_order(broker):
    write = Write(broker, {"max.message.bytes": "400"})
    expected = [[b"%02d %0100d" % (task, row) for row in range(8)] for task in range(16)]

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda task: write.task(task, *expected[task]), range(16)))

    found = [record.value for record in write.committed()]
    assert [[value for value in found if int(value[:2]) == task] for task in range(16)] == expected


@pytest.mark.parametrize("time_ms", [0, 1_000])
def test_identical_batches_of_two_tasks_are_both_written_unchanged(broker, interfere, time_ms):
    write = Write(broker)
    interfere(before=lambda: write.task(1, b"same", time_ms=time_ms))

    write.task(0, b"same", time_ms=time_ms)

    assert [(each.value, each.timestamp_ms, each.headers) for each in write.committed()] == [(b"same", time_ms, ())] * 2


@pytest.mark.parametrize(
    ("configs", "codec", "other"),
    [
        ({"message.timestamp.type": "LogAppendTime"}, Compression.NONE, b"own"),
        ({"compression.type": "zstd"}, Compression.ZSTD, b"own"),
        ({"compression.type": "zstd"}, Compression.NONE, b"other"),
    ],
)
def test_task_recognizes_its_batch_after_the_broker_has_changed_it(broker, interfere, configs, codec, other):
    write = Write(broker, configs, compression=codec)
    interfere(before=lambda: write.task(1, other))

    write.task(0, b"own")

    assert [record.value for record in write.committed()] == [other, b"own"]


@pytest.mark.parametrize("has_won", [True, False])
def test_lost_response_is_resolved_after_the_broker_has_forgotten_the_batch(broker, interfere, has_won):
    write = Write(broker)
    interfere(
        before=lambda: has_won or write.task(1, b"first"),
        after=lambda: [write.task(number, b"later") for number in range(2, 8)],
    )

    write.task(0, b"own")

    later = [b"later"] * 6
    assert [each.value for each in write.committed()] == ([b"own", *later] if has_won else [b"first", *later, b"own"])


def test_batch_that_two_tasks_claim_prevents_the_commit_even_if_the_total_fits(broker, interfere):
    write = Write(broker)
    interfere(before=lambda: write.task(0, b"same"))  # An equal tag stands for one that the broker has removed.
    write.task(0, b"same")
    write.task(1, b"of a lost task")
    write.ends.pop()

    with pytest.raises(SharedPartitionError) as caught:
        write.committed()
    assert "write_exactly_once" in caught.value.hint


@pytest.mark.parametrize("partition", [0, 1])
def test_rows_of_a_lost_task_prevent_the_commit(broker, partition):
    write = Write(broker)
    write.task(0, b"row")
    write.task(0, b"row", partition=partition)
    write.ends.pop()

    with pytest.raises(UnlikeReportError):
        write.committed()


def run_after(monkeypatch, owner, name, action):
    """Call a blocking function after the next call of a coroutine function."""
    original = getattr(owner, name)

    async def followed(*arguments):
        monkeypatch.setattr(owner, name, original)
        await original(*arguments)
        await asyncio.to_thread(action)

    monkeypatch.setattr(owner, name, followed)


@pytest.mark.parametrize(("partition", "offsets"), [(0, "2 to 3"), (1, "0 to 1")])
def test_rows_of_a_lost_task_after_the_check_are_reported_as_committed(broker, monkeypatch, partition, offsets):
    write = Write(broker)
    write.task(0, b"a", b"b")
    run_after(
        monkeypatch, sink_transaction, "_verify_written_records", lambda: write.task(0, b"a", b"b", partition=partition)
    )

    with pytest.raises(SurplusCommittedError, match=f"partition {partition}, offsets {offsets}\n") as caught:
        write.committed()

    assert not caught.value.retryable
    assert sum(map(len, committed_in(write.options.bootstrap, write.options.topic).values())) == 4


def test_rows_after_the_commit_are_not_a_surplus(broker, monkeypatch, capsys):
    def write_on():
        write.task(0, b"of a lost task", partition=1)
        write.transaction = begin(write.options, write.options.topic)
        write.ends = []
        for partition in (0, 1):
            write.task(0, b"next run", partition=partition)
        write.committed()

    write = Write(broker)
    write.task(0, b"row")
    run_after(monkeypatch, late_batches._Search, "_wait_for_markers", write_on)

    assert [record.value for record in write.committed()] == [b"row", b"next run"]
    assert "could not be checked" not in capsys.readouterr().err


@pytest.mark.parametrize("api", ["ListOffsets", "Fetch"])
def test_write_succeeds_with_a_warning_if_the_search_for_a_surplus_fails(api, capsys):
    with Broker() as own:
        write = Write(own)
        write.task(0, b"row")
        own.faults.fail(api, "TOPIC_AUTHORIZATION_FAILED", times=1)

        assert [record.value for record in write.committed()] == [b"row"]
    assert "could not be checked" in capsys.readouterr().err


@pytest.mark.parametrize("shares_as", [0, None])
def test_task_without_the_read_right_names_it(shares_as):
    with secured_broker() as secured:
        secured.create_topic("out")
        grant(secured, ["write topic @", "write id @"], "out")
        options = replace(parse_write_options(Connection.of(properties(secured, "alice")).options()), topic="out")
        rows = [pa.record_batch({"value": [b"row"]})]

        end = run_task(options, begin(options, "out"), BatchId(None, None), rows, spread_from=0, shares_as=shares_as)

    assert_names(f"{end.error()} {end.error().hint}", "read topic @", "out")
