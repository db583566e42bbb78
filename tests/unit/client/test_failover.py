"""Empty fetches, leader epochs, and brokers that do not respond."""

import socket

import pytest
from msgspec.structs import replace

from exactlog.client import ClientSettings, NewRecord, OutcomeUnknownError, TopicPartition, connect
from exactlog.client.ports import LogTruncatedError
from exactlog.client.wire.connection import WireConnection
from exactlog.client.wire.retries import retry
from exactlog.core.model.errors import NotFoundError, UnavailableError
from exactlog.core.protocol.messages.fetch import EpochEndOffset, FetchResponse
from exactlog.core.protocol.messages.metadata import MetadataResponse
from exactlog.testing import ErrorCode
from tests.contract.wal_backends import new_namespace
from tests.support.patience import impatient
from tests.support.write_ledger import committed_values

SETTINGS = ClientSettings(backoff_ms=1, backoff_ms_max=5, fetch_wait_ms_max=10, fetch_bytes_max=1)


@pytest.fixture
async def client(exactlog_broker):
    async with connect(f"kafka://{exactlog_broker.bootstrap_servers}", SETTINGS) as connected:
        yield connected


@pytest.fixture
async def partition(client):
    """A partition with the records a and b in one batch each, so that a fetch returns one of them."""
    topic = (await client.create_topic(new_namespace(), partitions=1)).name
    for value in (b"a", b"b"):
        await client.produce(topic, [NewRecord(value)])
    return TopicPartition(topic, 0)


@pytest.fixture
def intercept(monkeypatch):
    """Return a function that installs `change(request, response)` for responses of one type."""
    request = WireConnection.request

    def install(response_type, change):
        async def changed(self, message, response, **options):
            received = await request(self, message, response, **options)
            return change(message, received) if response is response_type else received

        monkeypatch.setattr(WireConnection, "request", changed)

    return install


def with_partition(response, **fields):
    (topic,) = response.responses
    return replace(response, responses=(replace(topic, partitions=(replace(topic.partitions[0], **fields),)),))


async def test_produce_after_an_unknown_outcome_does_not_reuse_the_sequence(client, partition, exactlog_faults):
    exactlog_faults.fail_after("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, times=1)
    with exactlog_faults.fail("Produce", ErrorCode.MESSAGE_TOO_LARGE), pytest.raises(OutcomeUnknownError):
        await client.produce(partition.topic, [NewRecord(b"c"), NewRecord(b"d")])

    await client.produce(partition.topic, [NewRecord(b"e"), NewRecord(b"f")])

    assert b"".join(await committed_values(client, partition.topic)) == b"abcdef"


async def test_conditional_append_does_not_report_its_own_write_as_a_conflict(client, partition, exactlog_faults):
    committed = await client.append(partition.topic, 0, [NewRecord(b"c")])
    exactlog_faults.fail_after("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, times=1)

    with pytest.raises(OutcomeUnknownError):
        await client.append(partition.topic, 0, [NewRecord(b"d")], expected_version=committed.version)

    assert b"".join(await committed_values(client, partition.topic)) == b"abcd"


async def test_empty_fetch_below_the_end_is_retried(client, partition, intercept):
    is_empty = iter([True, False, True, True, False])
    intercept(FetchResponse, lambda _, response: with_partition(response, records=b"") if next(is_empty) else response)

    assert await committed_values(client, partition.topic) == [b"a", b"b"]


@pytest.mark.usefixtures("patient_deadlines")
async def test_fetches_that_stay_empty_fail_at_the_deadline(client, partition, intercept):
    intercept(FetchResponse, lambda _, response: with_partition(response, records=b""))

    with impatient(SETTINGS, deadline_ms=100), pytest.raises(UnavailableError):
        await anext(client.consume({partition: 0}, ends={partition: 2}))


async def test_fetch_sends_leader_epochs_and_reports_truncation(client, partition, intercept):
    records = client.consume({partition: 0})
    epoch = (await anext(records)).batch.leader_epoch
    sent = []

    def diverge(request, response):
        sent.extend(request.topics[0].partitions)
        return with_partition(response, records=b"", diverging_epoch=EpochEndOffset(epoch=epoch, end_offset=0))

    intercept(FetchResponse, diverge)
    with pytest.raises(LogTruncatedError) as truncated:
        await anext(records)

    assert truncated.value.offset == 0
    assert [(fetch.current_leader_epoch, fetch.last_fetched_epoch) for fetch in sent] == [(epoch, epoch)]


async def test_metadata_with_an_older_leader_epoch_is_ignored(client, partition, intercept):
    epochs = iter([7, 6, 8])

    def two_brokers(_, response):
        (topic,), (broker,) = response.topics, response.brokers
        topic = replace(topic, partitions=(replace(topic.partitions[0], leader_epoch=next(epochs)),))
        return replace(response, topics=(topic,), brokers=(broker, replace(broker, node_id=broker.node_id + 1)))

    intercept(MetadataResponse, two_brokers)

    assert [(await client.describe_topic(partition.topic)).partitions[0].leader_epoch for _ in range(2)] == [7, 8]


async def test_consume_fails_when_the_topic_is_recreated(client, partition):
    records = client.consume({partition: 0})
    await anext(records)
    await client.delete_topic(partition.topic)
    await client.create_topic(partition.topic, partitions=1)
    await client.produce(partition.topic, [NewRecord(b"new")] * 3, acks=1)

    with pytest.raises(NotFoundError):
        await anext(records)


async def test_hung_bootstrap_server_is_skipped(exactlog_broker, partition):
    with socket.create_server(("127.0.0.1", 0)) as hung:
        url = f"kafka://127.0.0.1:{hung.getsockname()[1]},{exactlog_broker.bootstrap_servers}"
        async with connect(url, ClientSettings(connect_timeout_ms=200)) as client:
            assert await client.partition_count(partition.topic) == 1


@pytest.mark.usefixtures("patient_deadlines")
async def test_deadline_error_names_the_first_cause():
    reasons = ["the disk is full"]

    async def attempt():
        raise UnavailableError(reasons.pop() if reasons else "no leader")

    with pytest.raises(UnavailableError) as failed:
        await retry("write", attempt, ClientSettings(deadline_ms=20, backoff_ms=1))

    assert "the disk is full" in str(failed.value)


@pytest.mark.parametrize(
    "bad",
    [
        b"bytes",
        NewRecord("text"),
        NewRecord(b"", key=7),
        NewRecord(b"", headers={"a": b""}),
        NewRecord(b"", timestamp_ms=1.5),
    ],
)
async def test_invalid_record_writes_nothing_and_leaves_the_transaction_usable(client, partition, bad):
    records = [NewRecord(b"x" * 600_000), NewRecord(b"y" * 600_000), bad]  # the bad one is in the second batch
    with pytest.raises(TypeError):
        await client.produce(partition.topic, records)
    async with client.transactional_producer(partition.topic) as producer, producer.transaction():
        with pytest.raises(TypeError):
            await producer.produce(partition.topic, records)
        await producer.produce(partition.topic, [NewRecord(b"c")])

    assert await committed_values(client, partition.topic) == [b"a", b"b", b"c"]
