"""An injected fault applies once to each request that it matches, and to no other request."""

import re
import threading

import kafka
import pytest
from confluent_kafka import Consumer, Producer

from exactlog.core.model.errors import ConfigError, KafkaError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.fetch import FetchRequest, ForgottenTopic
from exactlog.core.protocol.messages.list_groups import ListGroupsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.core.protocol.messages.offset_commit import DELAY_REPORT_PARTITION
from exactlog.testing import Broker, BrokerNotRunningError, ErrorCode
from tests.support.raw_client import BY_ID, ConnectionClosed, RawClient, batch_of, fetch_request, produce_request
from tests.support.raw_groups import Member, commit, form_group
from tests.support.waiting import wait_until

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def module_broker():
    with Broker(config={"in.memory": True}) as broker:
        yield broker


@pytest.fixture
def broker(module_broker):
    yield module_broker
    module_broker.faults.clear()


@pytest.fixture
def raw(broker):
    with RawClient(broker.port) as client:
        yield client


@pytest.fixture
def topic(raw):
    return raw.create_topic(partitions=2)


def produce_one(broker, topic, value=b"v", **config):
    """Produce one record with a real client, and return its delivery error or None."""
    errors = []
    producer = Producer(
        {
            "bootstrap.servers": broker.bootstrap_servers,
            "enable.idempotence": True,
            "linger.ms": 0,
            "retry.backoff.ms": 1,
            "log_level": 0,
            **config,
        }
    )
    producer.produce(topic.name, value, partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(30) == 0
    (error,) = errors
    return error


def end_of(raw, topic):
    return raw.list_offset(topic, -1).offset


# --- behavior of real clients ---------------------------------------------------------------------------------------


def test_producer_rejected_twice_delivers_exactly_once(broker, raw, topic):
    fault = broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, times=2)

    assert produce_one(broker, topic) is None

    assert fault.hits == 2
    assert end_of(raw, topic) == 1


def test_rejected_request_is_not_executed(broker, raw, topic):
    with broker.faults.fail("Produce", ErrorCode.TOPIC_AUTHORIZATION_FAILED, topic=topic.name):
        assert produce_one(broker, topic).name() == "TOPIC_AUTHORIZATION_FAILED"

    assert end_of(raw, topic) == 0
    assert produce_one(broker, topic) is None


@pytest.mark.parametrize("order", ["fail_after", "drop_response"])
def test_batch_retried_after_a_lost_response_is_deduplicated(broker, raw, topic, order):
    with {
        "fail_after": lambda: broker.faults.fail_after("Produce", ErrorCode.REQUEST_TIMED_OUT, times=1),
        "drop_response": lambda: broker.faults.drop_response("Produce", times=1),
    }[order]() as fault:
        assert produce_one(broker, topic) is None

    assert fault.hits == 1
    assert end_of(raw, topic) == 1


def test_batch_retried_after_a_lost_response_is_duplicated_without_idempotence(broker, raw, topic):
    with broker.faults.drop_response("Produce", times=1):
        assert produce_one(broker, topic, **{"enable.idempotence": False}) is None

    assert end_of(raw, topic) == 2


def test_consumer_retries_a_dropped_fetch(broker, raw, topic):
    raw.produce(topic, batch_of(b"v"))
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap_servers,
            "group.id": topic.name,
            "auto.offset.reset": "earliest",
            "reconnect.backoff.ms": 1,
            "log_level": 0,
        }
    )
    with broker.faults.drop("Fetch", topic=topic.name, times=1) as fault:
        consumer.subscribe([topic.name])
        messages = consumer.consume(1, timeout=30)
        consumer.close()

    assert fault.hits == 1
    assert [message.value() for message in messages] == [b"v"]


def test_consumer_with_a_fetch_session_continues_after_errors(broker, raw, topic):
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=broker.bootstrap_servers, auto_offset_reset="earliest", retry_backoff_ms=1
    )
    consumer.assign([kafka.TopicPartition(topic.name, 0)])
    raw.produce(topic, batch_of(b"before"))
    assert next(consumer).value == b"before"
    with broker.faults.fail("Fetch", ErrorCode.NOT_LEADER_OR_FOLLOWER, topic=topic.name, times=3) as fault:
        while fault.hits < 3:
            assert consumer.poll(timeout_ms=10) == {}  # kafka-python fetches only inside poll()
        raw.produce(topic, batch_of(b"after"))
        assert next(consumer).value == b"after"
    consumer.close()

    assert fault.hits == 3


def test_failed_metadata_response_still_lists_the_broker(broker, raw, topic):
    with broker.faults.fail("Metadata", ErrorCode.LEADER_NOT_AVAILABLE):
        asked = MetadataRequest(topics=(MetadataRequestTopic(name=topic.name),))
        response = raw.ask(asked, 12)

    assert [found.port for found in response.brokers] == [broker.port]
    assert [(found.name, found.error_code) for found in response.topics] == [
        (topic.name, ErrorCode.LEADER_NOT_AVAILABLE)
    ]


# --- request selection ----------------------------------------------------------------------------------------------


def test_fault_applies_to_one_api(broker, raw, topic):
    broker.faults.fail(ApiKey.LIST_GROUPS, ErrorCode.COORDINATOR_NOT_AVAILABLE)

    assert raw.ask(ListGroupsRequest(), 4).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert raw.produce(topic, batch_of(b"v")).error_code == ErrorCode.NONE


@pytest.mark.parametrize("version", [12, BY_ID])
def test_topic_filter_matches_requests_by_name_and_by_id(broker, raw, topic, version):
    other = raw.create_topic()
    broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, topic=topic.name)

    assert raw.produce(topic, batch_of(b"v"), version=version).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert raw.produce(other, batch_of(b"v"), version=version).error_code == ErrorCode.NONE


def test_fault_can_select_a_partition(broker, raw, topic):
    fault = broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, topic=topic.name, partition=1)

    assert raw.produce(topic, batch_of(b"v"), partition=0).error_code == ErrorCode.NONE
    assert raw.produce(topic, batch_of(b"v"), partition=1).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert fault.hits == 1


def test_fault_can_select_a_group(broker, raw, topic):
    broker.faults.fail("OffsetCommit", ErrorCode.NOT_COORDINATOR, group_id="mine")

    assert commit(raw, "mine", topic, 1) == ErrorCode.NOT_COORDINATOR
    assert commit(raw, "yours", topic, 1) == ErrorCode.NONE


def test_delay_report_of_a_processor_does_not_use_up_a_fault_for_offset_commits(broker, raw, topic):
    assert commit(raw, "reporting", topic, 1) == ErrorCode.NONE
    broker.faults.fail("OffsetCommit", ErrorCode.NOT_COORDINATOR, times=1)

    assert commit(raw, "reporting", topic, 60_000, partition=DELAY_REPORT_PARTITION) == ErrorCode.NONE
    assert commit(raw, "reporting", topic, 2) == ErrorCode.NOT_COORDINATOR


def test_fault_can_select_a_client(broker, raw, topic):
    broker.faults.fail("Produce", ErrorCode.INVALID_RECORD, client_id="bad")

    assert produce_one(broker, topic, **{"client.id": "bad"}).name() == "INVALID_RECORD"
    assert produce_one(broker, topic, **{"client.id": "good"}) is None


def test_fault_can_select_by_predicate(broker, raw, topic):
    broker.faults.fail("Produce", ErrorCode.INVALID_RECORD, when=lambda request: request.timeout_ms == 10_000)

    assert raw.produce(topic, batch_of(b"v")).error_code == ErrorCode.INVALID_RECORD
    assert produce_one(broker, topic) is None


def test_predicate_that_raises_closes_the_connection_and_is_logged(broker, raw, topic, caplog):
    broker.faults.fail("Produce", ErrorCode.INVALID_RECORD, when=lambda request: request.no_such_field)

    with pytest.raises(ConnectionClosed):
        raw.produce(topic, batch_of(b"v"))
    assert "no_such_field" in caplog.text


def test_session_fetch_matches_all_partitions_of_its_session(broker, raw, topic):
    first = raw.ask(
        FetchRequest(**fields_of_fetch(topic), session_id=0, session_epoch=0),
        12,
    )
    goes_on = FetchRequest(session_id=first.session_id, session_epoch=1)
    forgets = FetchRequest(
        session_id=first.session_id,
        session_epoch=1,
        forgotten_topics_data=(ForgottenTopic(topic=topic.name, partitions=(0,)),),
    )
    with broker.faults.fail("Fetch", ErrorCode.NOT_LEADER_OR_FOLLOWER, topic=topic.name, partition=0) as fault:
        rejected = raw.ask(goes_on, 12)
        raw.ask(forgets, 12)

    assert first.session_id != 0
    assert fault.hits == 1
    assert rejected.error_code == ErrorCode.NONE
    assert rejected.session_id == 0  # the client then opens a new session
    assert rejected.responses[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def fields_of_fetch(topic):
    asked = fetch_request(topic, 0)
    return {"topics": asked.topics, "max_bytes": asked.max_bytes}


# --- fault lifetime -------------------------------------------------------------------------------------------------


def test_fault_lasts_for_its_block(broker, raw, topic):
    with broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER) as fault:
        raw.produce(topic, batch_of(b"v"))
        raw.produce(topic, batch_of(b"v"))

    assert raw.produce(topic, batch_of(b"v")).error_code == ErrorCode.NONE
    assert fault.hits == 2
    fault.remove()


def test_exhausted_fault_is_removed(broker, raw, topic):
    broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, times=1)

    raw.produce(topic, batch_of(b"v"))

    assert broker.faults.orders == ()


def test_clear_removes_all_faults(broker, raw, topic):
    broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER)
    broker.faults.drop("ListGroups")

    broker.faults.clear()

    assert raw.produce(topic, batch_of(b"v")).error_code == ErrorCode.NONE
    assert raw.ask(ListGroupsRequest(), 4).error_code == ErrorCode.NONE


def test_request_gets_the_first_matching_fault_that_is_not_exhausted(broker, raw, topic):
    first = broker.faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, times=1)
    second = broker.faults.fail("Produce", ErrorCode.REQUEST_TIMED_OUT, times=1)

    codes = [raw.produce(topic, batch_of(b"v")).error_code for _ in range(3)]

    assert codes == [ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NONE]
    assert (first.hits, second.hits) == (1, 1)


def test_faults_survive_a_broker_crash():
    with Broker() as broker:
        broker.faults.fail("ListGroups", ErrorCode.COORDINATOR_NOT_AVAILABLE)
        broker.kill()
        broker.restart()
        with RawClient(broker.port) as raw:
            assert raw.ask(ListGroupsRequest(), 4).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE


def test_faults_of_one_broker_do_not_affect_another(broker, raw):
    with Broker(config={"in.memory": True}) as other, other.faults.drop("ListGroups"):
        assert raw.ask(ListGroupsRequest(), 4).error_code == ErrorCode.NONE
        with RawClient(other.port) as unlucky, pytest.raises(ConnectionClosed):
            unlucky.ask(ListGroupsRequest(), 4)


# --- dropped requests and responses ---------------------------------------------------------------------------------


def test_dropped_request_is_not_executed(broker, raw, topic):
    with broker.faults.drop("Produce"), RawClient(broker.port) as unlucky, pytest.raises(ConnectionClosed):
        unlucky.produce(topic, batch_of(b"v"))

    assert end_of(raw, topic) == 0


@pytest.mark.parametrize(("order", "end"), [("fail", 0), ("fail_after", 1), ("drop_response", 1)])
def test_fault_on_a_request_without_a_response_closes_the_connection(broker, raw, topic, order, end):
    error = [] if order == "drop_response" else [ErrorCode.INVALID_RECORD]
    with getattr(broker.faults, order)("Produce", *error), RawClient(broker.port) as unlucky:
        unlucky.send(produce_request(topic, batch_of(b"v"), acks=0), 9, expects_response=False)
        assert unlucky.is_closed()

    wait_until(lambda: end_of(raw, topic) == end)  # with acks=0, the connection closes before the records are committed


# --- delayed responses ----------------------------------------------------------------------------------------------


def test_delayed_response_blocks_only_its_own_connection(broker, raw, topic):
    with RawClient(broker.port) as slow, broker.faults.delay("ListGroups", HOUR_MS, times=1) as delay:
        slow.send_all((ListGroupsRequest(), 4), (ApiVersionsRequest(), 0))
        delay.wait_for_hits()
        assert raw.ask(ListGroupsRequest(), 4).error_code == ErrorCode.NONE
        assert not slow.has_response()

        delay.remove()

        assert slow.receive().error_code == ErrorCode.NONE  # RawClient checks the order of responses
        assert slow.receive().error_code == ErrorCode.NONE


def test_delayed_response_follows_the_brokers_clock():
    with Broker(config={"in.memory": True}) as broker, RawClient(broker.port) as raw:
        delay = broker.faults.delay("ListGroups", HOUR_MS)
        raw.send(ListGroupsRequest(), 4)
        delay.wait_for_hits()
        broker.clock.advance_ms(HOUR_MS - 60_000)
        assert not raw.has_response()

        broker.clock.advance_ms(60_000)

        assert raw.receive().error_code == ErrorCode.NONE


def test_delayed_request_is_executed_immediately(broker, raw, topic):
    with RawClient(broker.port) as slow, broker.faults.delay("Produce", HOUR_MS, topic=topic.name) as delay:
        slow.send(produce_request(topic, batch_of(b"v")), 12)
        delay.wait_for_hits()
        assert raw.fetch(topic, 0, max_wait_ms=20_000).high_watermark == 1


def test_response_ready_after_its_delay_is_sent_immediately(broker, raw, topic):
    with RawClient(broker.port) as slow, broker.faults.delay("Fetch", 1):
        slow.send(fetch_request(topic, 0, max_wait_ms=20_000), 12)
        raw.produce(topic, batch_of(b"v"))

        assert slow.receive().responses[0].partitions[0].high_watermark == 1


def test_delay_combines_with_an_error_and_the_longer_delay_wins(broker, raw):
    with RawClient(broker.port) as slow:
        one = broker.faults.delay("ListGroups", HOUR_MS)
        two = broker.faults.delay("ListGroups", 2 * HOUR_MS)
        broker.faults.fail("ListGroups", ErrorCode.COORDINATOR_NOT_AVAILABLE)
        slow.send(ListGroupsRequest(), 4)
        two.wait_for_hits()
        two.remove()
        assert raw.ask(ApiVersionsRequest(), 0).error_code == ErrorCode.NONE
        assert not slow.has_response()

        one.remove()

        assert slow.receive().error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE


def test_stopping_broker_releases_delayed_responses():
    broker = Broker(config={"in.memory": True})
    broker.start()
    with RawClient(broker.port) as raw:
        delay = broker.faults.delay("ListGroups", HOUR_MS)
        raw.send(ListGroupsRequest(), 4)
        delay.wait_for_hits()

        stopping = threading.Thread(target=broker.stop)
        stopping.start()

        assert raw.receive().error_code == ErrorCode.NONE
        raw.close()
        stopping.join()
    delay.remove()


# --- groups ---------------------------------------------------------------------------------------------------------


def test_rebalance_makes_heartbeats_return_rebalance_in_progress(broker, raw):
    member = Member(raw, "restless")
    form_group(member)
    assert member.heartbeat() == ErrorCode.NONE

    broker.faults.rebalance("restless")

    assert member.heartbeat() == ErrorCode.REBALANCE_IN_PROGRESS


def test_rebalance_of_a_missing_group_fails(broker):
    with pytest.raises(KafkaError, match="nobody") as caught:
        broker.faults.rebalance("nobody")

    assert caught.value.kafka_error is ErrorCode.GROUP_ID_NOT_FOUND


def test_rebalance_requires_a_running_broker():
    with pytest.raises(BrokerNotRunningError):
        Broker().faults.rebalance("any")


# --- invalid faults -------------------------------------------------------------------------------------------------


def test_unknown_api_is_rejected_with_a_suggestion(broker):
    with pytest.raises(ConfigError, match="Produces") as caught:
        broker.faults.drop("Produces")
    assert re.search(r"\bProduce\b", caught.value.hint)


def test_invalid_count_or_delay_is_rejected(broker):
    with pytest.raises(ConfigError, match=r"\b0\b"):
        broker.faults.drop("Produce", times=0)
    with pytest.raises(ConfigError, match="-1"):
        broker.faults.delay("Produce", -1)


def test_wait_for_hits_times_out(broker):
    fault = broker.faults.drop("ListGroups")

    with pytest.raises(TimeoutError, match=r"\b0 requests"):
        fault.wait_for_hits(timeout_s=0)
