"""Lookups by time delay no write, and end with their connections."""

import os
import select
from contextlib import ExitStack

import pytest

from exactlog.broker.state.long_work import JOBS_MAX
from exactlog.core.codec.compression import Compression
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.storage.partition.committed_log import CommittedLog
from exactlog.testing import Broker
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until

BY_TIME = ListOffsetsTopic(name="events", partitions=(ListOffsetsPartition(timestamp=1),))
LOOKUP = ListOffsetsRequest(replica_id=-1, topics=(BY_TIME,))


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("events")
        yield running


@pytest.fixture
def searches(monkeypatch):
    """The running lookups by time. Each continues until it is cancelled, or removed from this set."""
    running = set()

    def search(*_, **__):
        running.add(own := object())
        try:
            while own in running:
                yield None
        finally:
            running.discard(own)

    monkeypatch.setattr(CommittedLog, "find_by_time", search)
    yield running
    running.clear()


def test_large_compressed_write_and_end_offset_do_not_wait_for_searches(broker, searches):
    batch = build_batch([NewRecord(os.urandom(100_000).hex().encode())], compression=Compression.GZIP)
    with ExitStack() as stack, RawClient(broker.port) as writer:
        for _ in range(JOBS_MAX):
            stack.enter_context(RawClient(broker.port)).send(LOOKUP, 7)
        wait_until(lambda: len(searches) == JOBS_MAX)
        topic = writer.create_topic()

        assert writer.list_offset(topic, -1).offset == 0
        assert writer.produce(topic, batch).error_code == 0
        assert len(searches) == JOBS_MAX


def test_search_ends_when_its_connection_closes(broker, searches):
    with RawClient(broker.port) as reader:
        reader.send(LOOKUP, 7)
        wait_until(lambda: searches)

    wait_until(lambda: not searches)


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="only Linux reports a close that follows unread bytes")
def test_search_ends_when_its_connection_closes_after_a_further_request(broker, searches):
    with RawClient(broker.port) as reader:
        reader.send_all((LOOKUP, 7), (ApiVersionsRequest(), 0))
        wait_until(lambda: searches)

    broker.clock.advance_ms(5_000)

    wait_until(lambda: not searches)


def test_request_after_a_search_gets_its_response_in_order(broker, searches):
    with RawClient(broker.port) as reader:
        reader.send_all((LOOKUP, 7), (ApiVersionsRequest(), 0))
        wait_until(lambda: searches)
        broker.clock.advance_ms(5_000)
        searches.clear()

        assert reader.receive().topics[0].name == "events"
        assert reader.receive().api_keys
