"""Advancing a broker's clock fires its timeouts."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, batch_of, fetch_request
from tests.support.raw_groups import SESSION_TIMEOUT_MS, Member, describe, form_group
from tests.support.waiting import wait_until
from tests.support.watching import RequestCount

HOUR_MS = 3_600_000


@pytest.fixture
def broker():
    with Broker(config={"in.memory": True}) as broker:
        yield broker


@pytest.fixture
def raw(broker):
    with RawClient(broker.port) as client:
        yield client


def test_long_poll_times_out(broker, raw):
    topic = raw.create_topic()
    raw.produce(topic, batch_of(b"v"))
    fetches = RequestCount(broker, "Fetch")
    raw.send(fetch_request(topic, 1, max_wait_ms=HOUR_MS), 12)
    fetches.wait_for(1)
    assert not raw.has_response()

    broker.clock.advance_ms(HOUR_MS)

    (told,) = raw.receive().responses[0].partitions
    assert (told.error_code, told.high_watermark, len(told.records)) == (0, 1, 0)


def test_member_without_heartbeats_is_removed(broker, raw):
    form_group(Member(raw, "group"))

    broker.clock.advance_ms(SESSION_TIMEOUT_MS - 10_000)
    assert describe(raw, "group").group_state == "Stable"

    broker.clock.advance_ms(10_000)
    assert describe(raw, "group").members == ()


def test_rebalance_completes_without_a_silent_member(broker, raw):
    with RawClient(broker.port) as other_raw:
        silent, comes = Member(raw, "group"), Member(other_raw, "group")
        form_group(silent)
        comes.ask_to_join()
        wait_until(lambda: describe(raw, "group").group_state == "PreparingRebalance")

        broker.clock.advance_ms(SESSION_TIMEOUT_MS)

        assert comes.receive_join().error_code == ErrorCode.NONE
        assert [member.member_id for member in comes.joined.members] == [comes.member_id]


def test_idle_connection_is_closed(broker, raw):
    raw.create_topic()

    broker.clock.advance_ms(60_000)
    assert not raw.has_response()
    raw.create_topic()
    broker.clock.advance_ms(HOUR_MS)

    assert raw.is_closed()


def test_retention_deletes_expired_records(broker):
    with RawClient(broker.port) as raw:
        topic = raw.create_topic(retention_ms=60_000, segment_bytes=1_048_576)
        raw.produce(topic, batch_of(b"old", timestamp_ms=broker.clock.now_ms()))

    broker.clock.advance_ms(HOUR_MS)

    with RawClient(broker.port) as raw:
        assert raw.list_offset(topic, -2).offset == 1


def test_retention_and_compaction_on_disk_are_done_on_return():
    with Broker() as broker:
        broker.create_topic("orders", config={"retention.ms": 60_000})
        broker.create_topic("prices", config={"cleanup.policy": "compact", "max.compaction.lag.ms": 60_000})
        for value in ("old", "new"):
            broker.produce("orders", value)
            broker.produce("prices", value, key="tea")

        broker.clock.advance_ms(HOUR_MS)

        assert "orders: 0: 2 to 2" in broker.describe()
        assert [record.value for record in broker.records("prices")] == [b"new"]
