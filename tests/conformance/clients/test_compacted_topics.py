"""Clients read a topic that was compacted, so it has offset gaps and empty batches."""

import pytest
from msgspec.structs import replace

from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.conformance.clients.client_interface import Sent
from tests.support.compacted_tables import COMPACT, compact_at
from tests.support.raw_client import RawClient
from tests.support.transactions import BrokerWriter
from tests.support.waiting import wait_until

NAME = "topic=t-part=0"
NO_CLEANER = {"log.cleaner.enable": False}  # the tests compact the stopped broker, and count what that removes
KEYS = 7
RECORDS = [Sent(b"%d" % number, key=b"key-%d" % (number % KEYS)) for number in range(200)]


@pytest.mark.sample(1)
@pytest.mark.only_exactlog
@pytest.mark.needs("produce", "consume")
def test_client_reads_the_newest_record_of_each_key_at_its_original_offset(client_of_its_own, tmp_path):
    with Broker(tmp_path, config=NO_CLEANER) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        with RawClient(broker.port) as raw:
            raw.create_topic("t", cleanup_policy="compact", segment_bytes=600)
        for start in range(0, len(RECORDS), 10):
            client.produce("t", RECORDS[start : start + 10])
    sealed = compact_at(tmp_path, NAME)
    assert sealed.records_removed > 100

    with Broker(tmp_path, config=NO_CLEANER) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        left = [offset for offset in range(len(RECORDS)) if offset >= 150]
        newest = left[-KEYS:]
        (first,) = client.consume("t", 0, 1)
        assert first.offset > 0
        found = client.consume("t", newest[0], KEYS)
        assert [(record.offset, record.value) for record in found] == [(o, RECORDS[o].value) for o in newest]
        assert client.produce("t", [Sent(b"after", key=b"key-0")]) == [len(RECORDS)]


@pytest.mark.sample(1)
@pytest.mark.only_exactlog
@pytest.mark.needs("produce", "idempotence", "consume")
def test_client_reads_past_empty_batches(client_of_its_own, tmp_path):
    """Compaction keeps each producer's last batch even if it is empty, and a consumer must skip all of them."""
    with Broker(tmp_path, config=NO_CLEANER) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        with RawClient(broker.port) as raw:
            raw.create_topic("t", cleanup_policy="compact", segment_bytes=300)
        for _ in range(6):
            client.produce("t", [Sent(b"old", key=b"k")] * 5, idempotent=True)
        offsets = client.produce("t", [Sent(b"new", key=b"k")])
        for _ in range(2):
            client.produce("t", [Sent(b"x" * 300, key=b"end")])
    assert compact_at(tmp_path, NAME).records_removed == 30

    with Broker(tmp_path, config=NO_CLEANER) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        (first,) = client.consume("t", 0, 1)
        assert (first.offset, first.value) == (offsets[0], b"new")


@pytest.mark.sample(1)
@pytest.mark.only_exactlog
@pytest.mark.needs("produce", "consume")
def test_client_reads_past_an_empty_batch_at_the_end_of_a_segment(client_of_its_own, tmp_path):
    """The batch has neither records nor a producer id."""
    with Broker(tmp_path, config=NO_CLEANER) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        with RawClient(broker.port) as raw:
            raw.create_topic("t", cleanup_policy="compact", segment_bytes=450)
        for size, value, key in (
            (250, b"a", b"a"),
            (3, b"o", b"k"),
            (330, b"n", b"k"),
            (330, b"x", b"e"),
            (1, b"y", b"e"),
        ):
            client.produce("t", [Sent(value * size, key=key)])
    assert compact_at(tmp_path, NAME, config=replace(COMPACT, segment_bytes=450)).records_removed == 1
    headers = [batch.header for batch in open_table(tmp_path / NAME).read_batches()]
    assert [header.base_offset for header in headers if not header.record_count] == [1]

    with Broker(tmp_path, config=NO_CLEANER) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        assert [record.offset for record in client.consume("t", 0, 2)] == [0, 2]
        assert [record.offset for record in client.consume("t", 1, 1)] == [2]


@pytest.mark.sample(1)
@pytest.mark.only_exactlog
@pytest.mark.needs("produce", "consume")
def test_client_reads_a_log_whose_active_segment_was_compacted_while_serving(client_of_its_own, tmp_path):
    """The expired tombstone stays while it is the last record, and is removed after the next append."""
    with Broker(tmp_path) as broker, client_of_its_own(broker.bootstrap_servers) as client:
        config = {"cleanup.policy": "compact", "max.compaction.lag.ms": 1, "delete.retention.ms": 0}
        broker.create_topic("t", config=config)
        client.produce("t", RECORDS[:20])
        BrokerWriter(broker, "t").append(build_batch([NewRecord(None, b"key-6", timestamp_ms=broker.clock.now_ms())]))

        def has_removed(count):
            broker.clock.advance_ms(15_000)
            return broker.metrics()["exactlog_compaction_records_removed_total"] == count

        wait_until(lambda: has_removed(14))
        assert [record.offset for record in client.consume("t", 0, 7)] == list(range(14, 21))
        assert client.produce("t", [Sent(b"after", key=b"key-0")]) == [21]
        wait_until(lambda: has_removed(16))
        assert [record.offset for record in client.consume("t", 19, 2)] == [19, 21]
