"""The transaction state machine, its stored structures, its requests and its error codes."""

import struct

import pytest

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.describe_producers import DescribeProducersRequest, DescribeProducersTopic
from exactlog.core.record.control_record_format import ControlType
from exactlog.core.transaction.states import TRANSITIONS, TransactionState
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, sequenced
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, describe, produced, write_marker
from tests.support.transaction_steps import (
    FLOWS,
    all_batches,
    ends,
    no_markers,
    open_producer,
    settle,
    state_of,
    visible,
)

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
TV1, TV2 = FLOWS
S = TransactionState

both = pytest.mark.parametrize("flow", FLOWS, ids=repr)


@pytest.fixture
def producer(raw, topic):
    return open_producer(raw, topic.name)


# --- state machine --------------------------------------------------------------------------------------------------


@both
@pytest.mark.parametrize(
    ("outcome", "path"),
    [
        (COMMIT, ["Empty", "Ongoing", "PrepareCommit", "CompleteCommit", "Empty"]),
        (ABORT, ["Empty", "Ongoing", "PrepareAbort", "CompleteAbort", "Empty"]),
    ],
)
def test_transaction_passes_through_every_state_in_order(broker, raw, topic, producer, *, flow, outcome, path):
    seen = [state_of(raw, topic.name)]
    flow.write(producer, (topic, 0, b"value"))
    seen.append(state_of(raw, topic.name))
    with no_markers():
        assert flow.end(producer, outcome) is NONE
        seen.append(state_of(raw, topic.name))
    broker.clock.advance_ms(1_000)
    seen.append(settle(raw, topic.name))
    open_producer(raw, topic.name)
    seen.append(state_of(raw, topic.name))

    assert seen == path


def test_empty_state_has_no_transaction_to_commit(raw, topic, producer):
    found = describe(raw, topic.name)

    assert (found.transaction_state, found.transaction_start_time_ms, found.topics) == ("Empty", -1, ())
    assert producer.end(COMMIT) is ErrorCode.INVALID_TXN_STATE


def test_ongoing_state_accepts_writes_and_hides_them(raw, topic, producer):
    for number in range(3):
        assert producer.produce((topic, 0, b"%d" % number)) == [NONE]

    assert state_of(raw, topic.name) == "Ongoing"
    assert ends(raw, topic) == (0, 3)


@both
@pytest.mark.parametrize(("outcome", "name"), [(COMMIT, "PrepareCommit"), (ABORT, "PrepareAbort")])
def test_prepared_outcome_is_final_but_not_yet_visible(broker, raw, topic, flow, *, outcome, name):
    producer = open_producer(raw, topic.name)
    before = producer.identity
    flow.write(producer, (topic, 0, b"value"))
    with no_markers():
        assert flow.end(producer, outcome) is NONE
        assert (state_of(raw, topic.name), ends(raw, topic)) == (name, (0, 1))
        other_way = TransactionalProducer(raw, topic.name).become(*before)
        is_fenced = flow is TV2 and outcome is ABORT  # KAFKA-20785: the abort may have been a timeout
        expected = ErrorCode.PRODUCER_FENCED if is_fenced else ErrorCode.INVALID_TXN_STATE
        assert flow.end(other_way, not outcome) is expected
        assert TransactionalProducer(raw, topic.name).init() is ErrorCode.CONCURRENT_TRANSACTIONS
    broker.clock.advance_ms(1_000)

    assert settle(raw, topic.name) == name.replace("Prepare", "Complete")
    assert visible(raw, topic) == ([b"value"] if outcome is COMMIT else [])


@both
@pytest.mark.parametrize(("outcome", "name"), [(COMMIT, "CompleteCommit"), (ABORT, "CompleteAbort")])
def test_complete_state_means_that_every_marker_is_written(raw, topic, producer, *, flow, outcome, name):
    flow.write(producer, (topic, 0, b"value"))
    flow.finish(producer, outcome)

    assert state_of(raw, topic.name) == name
    assert ends(raw, topic) == (2, 2)


def test_next_transaction_begins_directly_from_a_complete_state(raw, topic, producer):
    """As in Kafka, the state goes to Ongoing without passing through Empty."""
    for number in range(3):
        assert TV2.write(producer, (topic, 0, b"%d" % number)) == [NONE]
        assert state_of(raw, topic.name) == "Ongoing"
        TV2.finish(producer)

    assert visible(raw, topic) == [b"0", b"1", b"2"]


# --- data structures ------------------------------------------------------------------------------------------------


def test_states_have_kafkas_names_and_numbers():
    """Dead and PrepareEpochFence follow these six."""
    names = ["Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"]

    assert [state.kafka_name for state in TransactionState][:6] == names
    assert [int(state) for state in TransactionState][:6] == list(range(6))


def test_transition_table_has_the_commit_and_abort_paths():
    arrows = [
        (S.EMPTY, S.ONGOING),
        (S.ONGOING, S.PREPARE_COMMIT),
        (S.ONGOING, S.PREPARE_ABORT),
        (S.PREPARE_COMMIT, S.COMPLETE_COMMIT),
        (S.PREPARE_ABORT, S.COMPLETE_ABORT),
        (S.COMPLETE_COMMIT, S.EMPTY),
        (S.COMPLETE_ABORT, S.EMPTY),
    ]

    assert all(after in TRANSITIONS[before] for before, after in arrows)
    assert TRANSITIONS[S.PREPARE_COMMIT] == {S.COMPLETE_COMMIT}
    assert TRANSITIONS[S.PREPARE_ABORT] == {S.COMPLETE_ABORT}


def test_describe_transactions_returns_the_transaction_metadata(raw):
    topic = raw.create_topic(partitions=3)
    producer = open_producer(raw, topic.name, timeout_ms=12_345)
    producer.add((topic, 0), (topic, 2))

    found = describe(raw, topic.name)

    assert (found.transactional_id, found.producer_id, found.producer_epoch) == (topic.name, *producer.identity)
    assert (found.transaction_state, found.transaction_timeout_ms) == ("Ongoing", 12_345)
    assert found.transaction_start_time_ms > 0
    assert [(of.topic, of.partitions) for of in found.topics] == [(topic.name, (0, 2))]


def test_describe_producers_returns_the_producer_metadata(broker, raw, topic, producer):
    now_ms = broker.clock.now_ms()
    producer.produce((topic, 0, b"a", b"b", b"c"))
    asked = DescribeProducersTopic(name=topic.name, partition_indexes=(0,))

    ((partition,),) = [of.partitions for of in raw.ask(DescribeProducersRequest(topics=(asked,)), 0).topics]
    (found,) = partition.active_producers

    assert (found.producer_id, found.producer_epoch, found.last_sequence) == (*producer.identity, 2)
    assert found.current_txn_start_offset == 0
    assert found.last_timestamp <= now_ms


@pytest.mark.parametrize(("outcome", "kafka_type"), [(ABORT, 0), (COMMIT, 1)])
def test_control_record_has_a_type_a_version_and_the_coordinator_epoch(raw, topic, producer, outcome, kafka_type):
    """The types are Kafka's, because clients read them: ABORT is 0 and COMMIT is 1."""
    producer.produce((topic, 0, b"value"))
    TV2.finish(producer, outcome)

    _, (header, (marker,)) = all_batches(raw, topic)

    assert (header.is_control, header.is_transactional, header.base_sequence) == (True, True, -1)
    assert (header.producer_id, header.producer_epoch) == producer.identity  # the next transaction's epoch (KIP-890)
    assert struct.unpack(">hh", marker.key) == (0, kafka_type)
    version, coordinator_epoch = struct.unpack(">hi", marker.value)
    assert (version, coordinator_epoch >= 0) == (0, True)
    assert (ControlType.ABORT, ControlType.COMMIT) == (0, 1)


# --- requests -------------------------------------------------------------------------------------------------------

REQUESTS = {
    22: ("InitProducerId", ["transactional_id", "transaction_timeout_ms", "producer_id", "producer_epoch"]),
    25: ("AddOffsetsToTxn", ["transactional_id", "producer_id", "producer_epoch", "group_id"]),
    26: ("EndTxn", ["transactional_id", "producer_id", "producer_epoch", "committed"]),
    28: ("TxnOffsetCommit", ["transactional_id", "group_id", "producer_id", "producer_epoch", "topics"]),
}
RESPONSES = {
    22: ["throttle_time_ms", "error_code", "producer_id", "producer_epoch"],
    25: ["throttle_time_ms", "error_code"],
    26: ["throttle_time_ms", "error_code"],
    28: ["throttle_time_ms", "topics"],
}


@pytest.mark.parametrize("key", REQUESTS)
def test_requests_and_responses_have_kafkas_fields(key):
    name, fields = REQUESTS[key]
    found = APIS[ApiKey(key)]

    assert found.request.__name__ == f"{name}Request"
    assert set(fields) <= set(found.request.__struct_fields__)
    assert set(RESPONSES[key]) <= set(found.response.__struct_fields__)


def test_add_partitions_to_txn_accepts_several_topics_and_partitions(raw, producer):
    one, two = raw.create_topic(partitions=2), raw.create_topic()

    assert producer.add((two, 0), (one, 1), (one, 0)) == [NONE] * 3
    assert {(of.topic, of.partitions) for of in describe(raw, producer.transactional_id).topics} == {
        (one.name, (0, 1)),
        (two.name, (0,)),
    }
    assert APIS[ApiKey(24)].request.__name__ == "AddPartitionsToTxnRequest"


@pytest.mark.parametrize("key", [22, 24, 25, 26, 28])
def test_every_transaction_api_is_served_from_version_0(raw, key):
    versions = {each.api_key: each for each in raw.ask(_api_versions(), 3).api_keys}

    assert versions[key].min_version == 0


def _api_versions():
    return APIS[ApiKey.API_VERSIONS].request(client_software_name="raw", client_software_version="1")


# --- error codes ----------------------------------------------------------------------------------------------------


def test_sequence_gap_returns_45_out_of_order_sequence_number(raw, topic, producer):
    producer.produce((topic, 0, b"0"))
    producer.request((topic, 0, b"1"))

    assert [int(code) for code in producer.produce((topic, 0, b"2"))] == [45]
    assert ends(raw, topic) == (0, 1)


def test_duplicate_returns_its_original_offset_instead_of_46(raw, topic, producer):
    """The protocol defines DUPLICATE_SEQUENCE_NUMBER (46), but Kafka responds with success."""
    request = producer.request((topic, 0, b"once"))

    responses = [raw.ask(request, 12) for _ in range(2)]

    assert [produced(response) for response in responses] == [[NONE]] * 2
    assert [response.responses[0].partition_responses[0].base_offset for response in responses] == [0, 0]
    assert (int(ErrorCode.DUPLICATE_SEQUENCE_NUMBER), ends(raw, topic)) == (46, (0, 1))


def test_old_epoch_returns_47_or_90_depending_on_the_version(raw, topic, producer):
    """Produce always returns INVALID_PRODUCER_EPOCH. The coordinator returns PRODUCER_FENCED from version 2."""
    open_producer(raw, topic.name)

    assert [int(code) for code in producer.produce((topic, 0, b"late"))] == [47]
    assert [int(producer.end(COMMIT, version=version)) for version in range(6)] == [47, 47, 90, 90, 90, 90]
    assert [int(producer.add_offsets("group", version=version)) for version in range(5)] == [47, 47, 90, 90, 90]


def test_request_outside_a_transaction_returns_48_invalid_txn_state(raw, topic, producer):
    assert [int(producer.end(COMMIT, version=version)) for version in range(6)] == [48] * 6
    assert [int(producer.end(ABORT, version=version)) for version in range(5)] == [48] * 5
    assert [int(code) for code in producer.produce((topic, 0, b"unannounced"), version=10)] == [48]
    assert int(producer.commit_offsets("group", topic, 1, version=3)) == 48


def test_mismatched_ids_return_49_invalid_producer_id_mapping(raw, topic, producer):
    other = open_producer(raw, f"{topic.name}-other")
    for wrong in (
        TransactionalProducer(raw, topic.name).become(*other.identity),
        TransactionalProducer(raw, f"{topic.name}-nobody").become(*producer.identity),
    ):
        assert [int(code) for code in wrong.add((topic, 0))] == [49]
        assert [int(code) for code in wrong.produce((topic, 0, b"value"))] == [49]
        assert (int(wrong.add_offsets("group")), int(wrong.end(COMMIT))) == (49, 49)


@pytest.mark.parametrize("timeout_ms", [0, -1, -(2**31), 900_001, 2**31 - 1])
def test_invalid_timeout_returns_50_invalid_transaction_timeout(raw, topic, timeout_ms):
    assert int(TransactionalProducer(raw, topic.name, timeout_ms=timeout_ms).init()) == 50
    assert BrokerConfig().transaction_max_timeout_ms == 900_000


def test_prepared_transaction_returns_51_concurrent_transactions(broker, raw, topic, producer):
    producer.produce((topic, 0, b"value"))
    with no_markers():
        producer.end(COMMIT)
        codes = [int(TransactionalProducer(raw, topic.name).init()), int(producer.end(COMMIT))]
        codes += map(int, producer.add((topic, 0)))
        codes += map(int, producer.produce((topic, 0, b"next")))
        codes.append(int(producer.add_offsets("group")))
    broker.clock.advance_ms(1_000)

    assert codes == [51] * 5


def test_marker_of_an_old_coordinator_returns_52_and_changes_nothing(raw, topic, producer):
    producer.produce((topic, 0, b"value"))
    producer_id, epoch = producer.identity
    assert write_marker(raw, topic, producer_id, epoch + 1, ABORT, coordinator_epoch=1_000) is NONE
    before = ends(raw, topic)

    rejected = write_marker(raw, topic, producer_id, epoch + 2, COMMIT, coordinator_epoch=999)

    assert (int(rejected), ends(raw, topic)) == (52, before)


# --- concurrency and validation -------------------------------------------------------------------------------------


def test_transactional_ids_do_not_wait_for_each_other(broker, raw, topic, producer):
    """While one transaction waits for its markers, another can begin and write."""
    other_topic = raw.create_topic()
    producer.produce((topic, 0, b"waits"))
    with no_markers():
        producer.end(COMMIT)
        other = open_producer(raw, f"{topic.name}-other")
        assert other.produce((other_topic, 0, b"goes on")) == [NONE]
        assert state_of(raw, topic.name) == "PrepareCommit"
    TV2.finish(other)

    assert visible(raw, other_topic) == [b"goes on"]
    broker.clock.advance_ms(1_000)
    assert settle(raw, topic.name) == "CompleteCommit"


def test_non_transactional_batch_during_a_transaction_is_rejected(raw, topic, producer):
    producer.produce((topic, 0, b"inside"))

    outside = raw.produce(topic, sequenced(producer.producer_id, 1, b"outside", epoch=producer.epoch))

    assert ErrorCode(outside.error_code) is ErrorCode.INVALID_TXN_STATE


def test_coordinator_epoch_increases_with_every_restart(tmp_path):
    """This lets partitions recognise the markers of an earlier coordinator."""
    epochs = []
    with Broker(tmp_path) as broker:
        for _ in range(3):
            with RawClient(broker.port) as raw:
                topic = raw.create_topic()
                producer = open_producer(raw, "mine")
                producer.produce((topic, 0, b"value"))
                TV2.finish(producer)
                _, (_, (marker,)) = all_batches(raw, topic)
                epochs.append(struct.unpack(">hi", marker.value)[1])
            broker.restart()

    assert epochs == sorted(set(epochs))
