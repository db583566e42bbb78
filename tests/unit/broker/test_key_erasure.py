"""The broker's erasure by key: what it selects, what it rejects, and that readers continue over its gaps."""

import pytest
from confluent_kafka import Consumer
from confluent_kafka import KafkaError as ConsumerError
from confluent_kafka import TopicPartition as ConsumerPartition

from exactlog.broker import log_eraser
from exactlog.client import KafkaError, NewRecord, TopicPartition, connect
from exactlog.client.wire import erasure as wire_erasure
from exactlog.core.group.retry_format import RetrySource, encode_retry_headers
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import Processor
from exactlog.journal import Journals
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.backup.support import assert_no_damage
from tests.support.byte_search import files_with
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.job_queues import JobQueue
from tests.support.key_erasures import erase_in, key_erasure
from tests.support.raw_client import RawClient
from tests.support.raw_shares import ACCEPT
from tests.support.wrong_clock import with_client

USAGE = TopicPartition("usage", 0)
TABLE = "topic=usage-part=0"


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "log") as broker:
        yield broker


def write(broker, *keys, topic="usage", size=1):
    for key in keys:
        broker.produce(topic, f"address of {key}" * size, key=key, partition=0)


def remaining(broker, topic="usage"):
    return [(each.offset, each.key) for each in broker.records(topic)]


def letter_of(topic, headers=()):
    return processor_letter_headers(headers, group_id="billing", topic=topic, partition=0, offset=0, message="Error")


def retry_of(topic, headers=()):
    return encode_retry_headers(headers, RetrySource(topic, 0, 0, 1, 0), "Error")


def test_erasure_removes_only_the_exact_keys_before_its_end_from_every_version(broker, tmp_path):
    write(broker, "ann", "anna", None, "ann", "bob", "ann")

    assert erase_in(broker, "usage", b"ann", end_offset=5).record_count == 2

    assert remaining(broker) == [(1, b"anna"), (2, None), (4, b"bob"), (5, b"ann")]
    table = open_table(tmp_path / "log" / TABLE)
    versions = [[each.offset for each in table.read(as_of_version=commit.version)] for commit in table.versions()]
    assert {offset for offsets in versions for offset in offsets} == {1, 2, 4, 5}


def test_search_counts_each_key_and_changes_nothing(broker):
    write(broker, "ann", "bob", "ann", "ann", "cy")
    with_client(broker, lambda client: client.delete_records({USAGE: 2}))

    status = erase_in(broker, "usage", b"ann", b"bob", b"dee", is_search=True)

    assert [(each.key, each.count, each.end_offset) for each in status.matches] == [(b"ann", 2, 4), (b"bob", 0, 0)]
    assert len(remaining(broker)) == 3


def test_search_finds_a_trimmed_segment_whose_file_waits_for_its_deletion(broker, tmp_path):
    broker.create_topic("usage", config={"segment.bytes": 1_024})
    write(broker, "ann", "bob", "bob", size=60)
    with_client(broker, lambda client: client.delete_records({USAGE: 2}))
    assert files_with("address of ann", tmp_path / "log" / TABLE) != []

    assert [each.key for each in erase_in(broker, "usage", b"ann", is_search=True).matches] == [b"ann"]

    erase_in(broker, "usage", b"ann")
    assert files_with("address of ann", tmp_path) == []


def test_erasure_of_copies_takes_those_whose_last_source_header_names_a_source(broker):
    for headers in [
        letter_of("usage"),
        retry_of("usage"),
        retry_of("usage", letter_of("invoices")),
        letter_of("invoices", retry_of("usage")),
        letter_of("usage2"),
        [],
    ]:
        broker.produce("failed", "value", key="ann", headers=headers)
    broker.produce("failed", "value", key="bob", headers=letter_of("usage"))

    erase_in(broker, "failed", b"ann", sources=("usage",))

    assert remaining(broker, "failed") == [(3, b"ann"), (4, b"ann"), (5, b"ann"), (6, b"bob")]


@pytest.mark.parametrize("keys_per_pass", [2, wire_erasure.KEYS_PER_PASS])
def test_more_keys_than_a_request_holds_take_several_passes(broker, monkeypatch, keys_per_pass):
    monkeypatch.setattr(wire_erasure, "KEYS_PER_PASS", keys_per_pass)
    keys = [b"%0200d" % number for number in range(keys_per_pass * 3 // 2 + 2)]
    write(broker, keys[0], "bob", keys[-1])

    assert len(erase_in(broker, "usage", *keys, is_search=True).matches) == 2
    assert erase_in(broker, "usage", *keys).record_count == 2


@pytest.mark.parametrize("is_search", [True, False])
def test_compacted_journal_and_wal_topics_are_rejected_with_their_own_way(broker, is_search):
    url = f"kafka://{broker.bootstrap_servers}"
    broker.create_topic("latest", config={"cleanup.policy": "compact"})
    with Journals.open_sync(url) as journals, Wal.open_sync(url, namespace="metrics") as wal:
        journals["people", "ann"].append(["event"])
        wal.open_region(7, create=True).write(3, [b"entry"])

    for topic, way in {"latest": "tombstone", "people": "journal erase", "metrics_data_7": "mark_deleted"}.items():
        with pytest.raises(KafkaError, match=way) as raised:
            erase_in(broker, topic, b"ann", is_search=is_search)
        assert raised.value.kafka_error is ErrorCode.POLICY_VIOLATION
    assert remaining(broker, "people") == [(0, b"ann")]


def test_empty_key_is_rejected(broker):
    write(broker, "")
    with pytest.raises(KafkaError) as raised:
        erase_in(broker, "usage", b"")
    assert (raised.value.kafka_error, remaining(broker)) == (ErrorCode.INVALID_REQUEST, [(0, b"")])


def test_only_the_search_for_copies_needs_no_delete_on_its_topic_and_it_shows_only_deletable_sources():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        for source in ("usage", "invoices"):
            broker.produce("failed", "value", key="ann", headers=letter_of(source))
        for topic in ("failed", "invoices"):
            authorizer.deny(Operation.DELETE, ResourceType.TOPIC, topic)

        status = erase_in(broker, "failed", b"ann", sources=("usage",), is_search=True)

        assert [each.source for each in status.matches] == ["usage"]
        for fields in [{}, {"is_search": True}, {"sources": ("usage",)}, {"sources": ("invoices",), "is_search": True}]:
            with pytest.raises(KafkaError) as raised:
                erase_in(broker, "failed", b"ann", **fields)
            assert raised.value.kafka_error is ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert len(remaining(broker, "failed")) == 2


async def test_open_transaction_fails_the_erasure_once_and_its_producer_continues(broker, monkeypatch, tmp_path):
    monkeypatch.setattr(log_eraser, "WAIT_S_MAX", 0.1)
    async with connect(broker.bootstrap_servers) as client, client.transactional_producer("shop") as producer:
        await client.create_topic("usage", 1)
        async with producer.transaction():
            await producer.produce("usage", [NewRecord(b"address of ann", b"ann")])
            with pytest.raises(KafkaError, match="open transaction"):
                await client.apply_key_erasure(USAGE, key_erasure(b"ann"))
        monkeypatch.undo()
        await client.apply_key_erasure(USAGE, key_erasure(b"ann"))
        async with producer.transaction():
            await producer.produce("usage", [NewRecord(b"next", b"bob")])

    assert (remaining(broker), files_with("address of ann", tmp_path)) == ([(2, b"bob")], [])


@pytest.mark.slow
@pytest.mark.parametrize("keys", [["bob", "ann", "bob", "ann"], ["ann"] * 4], ids=["last record", "all records"])
def test_consumers_and_processors_reach_the_end_over_the_gaps(broker, tmp_path, keys):
    def process(group):
        seen = []
        processor = Processor(
            broker.bootstrap_servers, group=group, topics=["usage"], handle=lambda each, _: seen.append(each.offset())
        )
        processor.run(follow=False)
        return seen

    write(broker, keys[0])
    process("lagging")
    write(broker, *keys[1:])
    process("caught-up")

    erase_in(broker, "usage", b"ann")

    kept = [offset for offset, key in enumerate(keys) if key == "bob"]
    assert [process(group) for group in ("new", "lagging", "caught-up")] == [kept, kept[1:], []]
    with Consumer(
        {"bootstrap.servers": broker.bootstrap_servers, "group.id": "g", "enable.partition.eof": True}
    ) as reader:
        reader.assign([ConsumerPartition("usage", 0, 0)])
        *records, end = [reader.poll(30) for _ in range(len(kept) + 1)]
    assert ([each.offset() for each in records], end.error().code()) == (kept, ConsumerError._PARTITION_EOF)
    write(broker, "bob")
    assert process("lagging") == [4]
    broker.stop()
    assert_no_damage(tmp_path / "log")


def test_share_group_finishes_the_offsets_of_erased_jobs(broker):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        topic = queue.topic.name
        write(broker, "ann", "bob", topic=topic)
        held = queue.fetch()
        write(broker, "ann", "bob", "ann", topic=topic)

        erase_in(broker, topic, b"ann")

        while held:
            assert queue.acknowledge(*[(first, last, ACCEPT) for first, last, _ in held]) == 0
            held = queue.fetch()
        shares = with_client(broker, lambda client: client.describe_group(queue.group)).share_offsets
    assert [(each.offset, each.lag) for each in shares.values()] == [(5, 0)]


def test_reader_of_the_directory_continues_in_the_rewritten_segments(broker, tmp_path):
    broker.create_topic("usage", config={"segment.bytes": 1_024})
    write(broker, *["bob", "ann"] * 6, size=15)
    broker.restart()  # publishes every version
    reading, *idle = [open_table(tmp_path / "log" / TABLE) for _ in range(5)]
    records = reading.read()
    first = next(records)

    erase_in(broker, "usage", b"ann")

    rest = [each for each in records if each.key == b"bob" or each.offset > 4]  # The open file is read to its end.
    assert [each.offset for each in (first, *rest)] == [0, 2, 4, 6, 8, 10]
    now = open_table(tmp_path / "log" / TABLE)
    assert idle[0].count_records() == 6
    assert idle[1].size_between(5, 11) == now.size_between(5, 11)
    assert idle[2].batch_bounds(7) == (7, 8)
    assert idle[3].start_since(0, 6, 12, as_of_version=None) == 6
