"""The transaction lifecycle, API by API: InitProducerId, AddPartitionsToTxn, EndTxn and transactional offsets.

States and error codes are tested in `test_transactions_state_machine.py`, and failures in
`test_transactions_failure_scenarios.py`.
"""

import uuid
from itertools import product

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.record.control_record_format import ControlType, decode_control_type
from tests.support.isolated_reader import COMMITTED, UNCOMMITTED, read_on, values
from tests.support.raw_client import Topic
from tests.support.raw_groups import fetch_offset
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, describe, produced, write_marker
from tests.support.transaction_steps import FLOWS, all_batches, ends, open_producer, settle, state_of, visible
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
TV1, TV2 = FLOWS
MAPPING = ErrorCode.INVALID_PRODUCER_ID_MAPPING

both = pytest.mark.parametrize("flow", FLOWS, ids=repr)


@pytest.fixture
def producer(raw, topic):
    return open_producer(raw, topic.name)


@pytest.fixture
def group():
    return f"group-{uuid.uuid4().hex[:8]}"


def committed_offset(raw, group, topic, partition=0):
    return fetch_offset(raw, group, topic, partition=partition).committed_offset


def without_id(raw, **fields):
    """Return the id and epoch of a new idempotent, non-transactional producer."""
    response = raw.ask(InitProducerIdRequest(transactional_id=None, **fields), 5)
    assert response.error_code == 0
    return response.producer_id, response.producer_epoch


# --- core concepts --------------------------------------------------------------------------------------------------


@both
def test_records_in_several_partitions_commit_or_abort_together(raw, flow):
    topics = [raw.create_topic(partitions=2) for _ in range(2)]
    places = list(product(topics, range(2)))
    producer = open_producer(raw, topics[0].name)

    for name, outcome in (b"kept", COMMIT), (b"dropped", ABORT):
        assert flow.write(producer, *[(*place, name) for place in places]) == [NONE] * 4
        flow.finish(producer, outcome)

    assert [visible(raw, *place) for place in places] == [[b"kept"]] * 4


def test_producers_with_different_transactional_ids_are_independent(raw, topic):
    one, two = open_producer(raw, f"{topic.name}-1"), open_producer(raw, f"{topic.name}-2")
    one.produce((topic, 0, b"one"))
    two.produce((topic, 0, b"two"))

    TV2.finish(one)
    assert state_of(raw, two.transactional_id) == "Ongoing"
    TV2.finish(two, ABORT)

    assert visible(raw, topic) == [b"one"]


def test_reinitialising_keeps_the_producer_id_and_aborts_the_open_transaction(raw, topic, producer):
    producer.produce((topic, 0, b"left open"))

    recovered = open_producer(raw, topic.name)

    assert recovered.producer_id == producer.producer_id
    assert settle(raw, topic.name) == "Empty"
    assert (visible(raw, topic), ends(raw, topic)) == ([], (2, 2))


@both
def test_retried_transactional_batch_is_stored_once(raw, topic, producer, flow):
    producer.add((topic, 0))
    request = producer.request((topic, 0, b"once"))

    responses = [produced(raw.ask(request, flow.produce_version)) for _ in range(3)]
    flow.finish(producer)

    assert (responses, visible(raw, topic)) == ([[NONE]] * 3, [b"once"])


def test_producer_ids_are_unique_64_bit_integers(raw, topic):
    given = [without_id(raw)[0] for _ in range(5)]
    given += [open_producer(raw, f"{topic.name}-{number}").producer_id for number in range(5)]

    assert len(set(given)) == 10
    assert all(0 <= producer_id < 2**63 for producer_id in given)


def test_epoch_increases_with_every_initialisation(raw, topic):
    epochs = [open_producer(raw, topic.name).epoch for _ in range(4)]

    assert epochs == [0, 1, 2, 3]


@pytest.mark.slow
def test_exhausted_16_bit_epoch_switches_to_a_new_producer_id(raw, topic):
    producer = open_producer(raw, topic.name)
    old = producer.producer_id
    epochs = [producer.epoch]
    while producer.producer_id == old:
        raw.send_all(*[(_take_over(topic.name), 5)] * 500)
        responses = [raw.receive() for _ in range(500)]
        assert {response.error_code for response in responses} == {0}
        epochs += [response.producer_epoch for response in responses if response.producer_id == old]
        producer.become(responses[-1].producer_id, responses[-1].producer_epoch)

    assert epochs == list(range(32_767))  # 32767 is reserved for markers


def _take_over(transactional_id):
    return InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=60_000)


def test_zombie_is_fenced_before_its_successor_writes(raw, topic, producer):
    assert open_producer(raw, topic.name).epoch == 1

    assert producer.produce((topic, 0, b"zombie")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
    assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED
    assert ends(raw, topic) == (0, 0)


def test_sequence_numbers_detect_gaps_and_duplicates(raw, topic, producer):
    first, second, third = (producer.request((topic, 0, *names)) for names in ([b"1"], [b"2", b"3"], [b"4"]))

    assert produced(raw.ask(first, 12)) == [NONE]
    assert produced(raw.ask(third, 12)) == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    assert [produced(raw.ask(request, 12)) for request in (second, third, second)] == [[NONE]] * 3
    TV2.finish(producer)

    assert visible(raw, topic) == [b"1", b"2", b"3", b"4"]


def test_sequences_start_at_0_for_each_partition_producer_and_epoch(raw, topic):
    places = [(made, index) for made in (raw.create_topic(partitions=2), raw.create_topic()) for index in (0,)]
    places.append((places[0][0], 1))
    producers = [open_producer(raw, f"{topic.name}-{number}") for number in range(2)]
    for producer in producers:
        assert producer.produce(*[(*place, b"a", b"b") for place in places]) == [NONE] * 3
        TV2.finish(producer)  # the next transaction has a new epoch, so its sequences start at 0
        assert producer.produce(*[(*place, b"c") for place in places]) == [NONE] * 3
        TV2.finish(producer)

    assert [visible(raw, *place) for place in places] == [[b"a", b"b", b"c"] * 2] * 3


def test_transaction_state_topic_has_a_record_for_each_state_change(raw, topic, producer):
    log = Topic(TRANSACTION_STATE, None)
    before = raw.list_offset(log, -1).offset
    producer.produce((topic, 0, b"value"))
    TV2.finish(producer)

    found = [record for _, records in all_batches(raw, log, offset=before) for record in records]

    assert {record.key[-len(topic.name) :] for record in found} == {topic.name.encode()}
    assert [record.value[_STATUS] for record in found] == [1, 2, 4]  # Ongoing, PrepareCommit, CompleteCommit


_STATUS = 2 + 8 + 2 + 4
"""The position of the state in a record's value: after the version, producer id, epoch and timeout."""


@both
@pytest.mark.parametrize(("outcome", "control_type"), [(COMMIT, ControlType.COMMIT), (ABORT, ControlType.ABORT)])
def test_marker_is_written_to_exactly_the_partitions_of_the_transaction(raw, flow, outcome, control_type):
    topic = raw.create_topic(partitions=4)
    producer = open_producer(raw, topic.name)
    flow.write(producer, *[(topic, index, b"value") for index in range(3)])
    producer.add((topic, 2))
    flow.finish(producer, outcome)

    found = [all_batches(raw, topic, index) for index in range(4)]

    assert [[header.is_control for header, _ in batches] for batches in found] == [[False, True]] * 3 + [[]]
    for _, (header, (marker,)) in found[:3]:
        assert decode_control_type(marker.key) is control_type
        assert header.producer_id == producer.producer_id


# --- InitProducerId -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", range(6))
def test_new_producer_gets_epoch_0_with_or_without_a_transactional_id(raw, topic, version):
    producer = open_producer(raw, topic.name, version=version)
    assert (producer.epoch, state_of(raw, topic.name)) == (0, "Empty")

    response = raw.ask(InitProducerIdRequest(transactional_id=None), version)

    assert (response.error_code, response.producer_epoch) == (0, 0)
    assert response.producer_id != producer.producer_id


def test_producer_id_is_reused_only_for_the_same_transactional_id(raw, topic):
    assert without_id(raw)[0] != without_id(raw)[0]
    first, second = open_producer(raw, topic.name), open_producer(raw, topic.name)
    assert (first.identity, second.identity) == ((first.producer_id, 0), (first.producer_id, 1))

    assert open_producer(raw, f"{topic.name}-other").producer_id != first.producer_id


@pytest.mark.parametrize("version", [3, 4, 5])
def test_producer_bumps_its_own_epoch_until_it_is_fenced(raw, producer, version):
    identity = producer.identity

    assert producer.init(version=version, keeps=True) is NONE

    assert producer.identity == (identity[0], 1)
    open_producer(raw, producer.transactional_id)
    fenced = ErrorCode.PRODUCER_FENCED if version > 3 else ErrorCode.INVALID_PRODUCER_EPOCH
    assert producer.init(version=version, keeps=True) is fenced


def test_concurrent_requests_get_unique_producer_ids_and_epochs(connect, topic):
    clients = [connect() for _ in range(10)]
    requests = [(InitProducerIdRequest(transactional_id=None), 5), (_take_over(topic.name), 5)]
    for client in clients:
        client.send_all(*requests * 50)
    responses = [client.receive() for client in clients for _ in range(100)]

    assert {response.error_code for response in responses} == {0}
    assert len({(response.producer_id, response.producer_epoch) for response in responses}) == 1_000
    of_one_id = {response.producer_id for response in responses if response.producer_epoch}
    assert len(of_one_id) == 1
    assert len({response.producer_id for response in responses}) == 501


# --- AddPartitionsToTxn ---------------------------------------------------------------------------------------------


@both
def test_single_partition_transaction_is_visible_after_the_commit(raw, topic, producer, flow):
    assert flow.write(producer, (topic, 0, b"a", b"b")) == [NONE]
    assert state_of(raw, topic.name) == "Ongoing"
    assert visible(raw, topic) == []

    flow.finish(producer)

    assert visible(raw, topic) == [b"a", b"b"]


@both
def test_multi_partition_transaction_lists_and_commits_all_partitions(raw, flow):
    topics = [raw.create_topic(partitions=3) for _ in range(2)]
    places = list(product(topics, range(3)))
    producer = open_producer(raw, topics[0].name)

    assert flow.write(producer, *[(*place, b"value") for place in places]) == [NONE] * 6
    listed = describe(raw, topics[0].name).topics
    assert {(of.topic, of.partitions) for of in listed} == {(made.name, (0, 1, 2)) for made in topics}
    flow.finish(producer)

    assert [visible(raw, *place) for place in places] == [[b"value"]] * 6


@both
def test_partitions_can_be_added_during_a_transaction(raw, flow):
    topic = raw.create_topic(partitions=3)
    producer = open_producer(raw, topic.name)

    for index in range(3):
        assert flow.write(producer, (topic, index, b"%d" % index)) == [NONE]
        (listed,) = describe(raw, topic.name).topics
        assert listed.partitions == tuple(range(index + 1))
    flow.finish(producer)

    assert [visible(raw, topic, index) for index in range(3)] == [[b"0"], [b"1"], [b"2"]]


def test_add_partitions_with_the_wrong_producer_id_is_rejected(raw, producer):
    topics = [raw.create_topic(partitions=2) for _ in range(2)]
    places = list(product(topics, range(2)))
    assert producer.add(*places) == [NONE] * 4

    producer.become(producer.producer_id + 10**6, producer.epoch)

    assert producer.add(*places) == [MAPPING] * 4


# --- EndTxn and two-phase commit ------------------------------------------------------------------------------------


@both
def test_commit_makes_the_records_visible(raw, topic, producer, flow):
    flow.write(producer, (topic, 0, b"value"))
    assert flow.end(producer, COMMIT) is NONE

    assert settle(raw, topic.name) == "CompleteCommit"
    assert (visible(raw, topic), ends(raw, topic)) == ([b"value"], (2, 2))


@both
def test_abort_hides_the_records_from_read_committed(raw, topic, producer, flow):
    flow.write(producer, (topic, 0, b"value"))
    assert flow.end(producer, ABORT) is NONE

    assert settle(raw, topic.name) == "CompleteAbort"
    assert (visible(raw, topic), ends(raw, topic)) == ([], (2, 2))
    assert values(read_on(raw, topic, isolation=UNCOMMITTED)) == [b"value"]


@both
def test_end_txn_with_the_wrong_producer_id_leaves_the_transaction_open(raw, topic, producer, flow):
    flow.write(producer, (topic, 0, b"value"))
    other = TransactionalProducer(raw, topic.name).become(producer.producer_id + 10**6, producer.epoch)

    assert [flow.end(other, outcome) for outcome in (COMMIT, ABORT)] == [MAPPING] * 2
    assert state_of(raw, topic.name) == "Ongoing"


@both
def test_abort_after_a_partly_failed_produce_hides_the_stored_part(raw, flow):
    topic = raw.create_topic(partitions=2)
    producer = open_producer(raw, topic.name)
    producer.add((topic, 0), (topic, 1))
    producer.request((topic, 1, b"lost on its way"))

    errors = flow.write(producer, (topic, 0, b"in"), (topic, 1, b"out of order"))

    assert errors == [NONE, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    flow.finish(producer, ABORT)
    assert [visible(raw, topic, index) for index in range(2)] == [[], []]


def test_add_partitions_with_an_unknown_partition_adds_none(raw, topic, producer):
    errors = producer.add((topic, 0), (topic, 1))

    assert errors == [ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert state_of(raw, topic.name) == "Empty"


@both
def test_consumer_filters_aborted_records_of_interleaved_producers(raw, topic, flow):
    one, two = open_producer(raw, f"{topic.name}-1"), open_producer(raw, f"{topic.name}-2")
    flow.write(one, (topic, 0, b"1 dropped"))
    flow.write(two, (topic, 0, b"2 kept"))
    flow.write(one, (topic, 0, b"1 dropped too"))
    flow.finish(two, COMMIT)
    flow.finish(one, ABORT)
    flow.write(one, (topic, 0, b"1 kept"))
    flow.finish(one, COMMIT)

    assert visible(raw, topic) == [b"2 kept", b"1 kept"]
    aborted = raw.fetch(topic, 0, isolation_level=COMMITTED).aborted_transactions
    assert [(found.producer_id, found.first_offset) for found in aborted] == [(one.producer_id, 0)]
    assert not raw.fetch(topic, 0, isolation_level=UNCOMMITTED).aborted_transactions


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_ended_transaction_has_no_partitions(raw, topic, producer, outcome):
    producer.produce((topic, 0, b"value"))
    TV2.finish(producer, outcome)

    assert describe(raw, topic.name).topics == ()
    assert producer.verify((topic, 0)) == [ErrorCode.TRANSACTION_ABORTABLE]


# --- AddOffsetsToTxn and TxnOffsetCommit ----------------------------------------------------------------------------


@both
def test_consume_transform_produce_is_exactly_once(raw, flow, group):
    """Every second attempt is aborted and redone from the committed offset."""
    source, target = raw.create_topic(), raw.create_topic()
    feeder, worker = open_producer(raw, f"{source.name}-feeder"), open_producer(raw, source.name)
    flow.write(feeder, (source, 0, *[b"%d" % number for number in range(9)]))
    flow.finish(feeder)

    attempt = 0
    while (position := max(0, committed_offset(raw, group, source))) < 9:
        taken = [value for offset, value in read_on(raw, source, position) if offset < position + 3]
        assert flow.write(worker, (target, 0, *[b"<%b>" % value for value in taken])) == [NONE]
        assert flow.move(worker, group, source, position + len(taken)) is NONE
        attempt += 1
        flow.finish(worker, COMMIT if attempt % 2 else ABORT)

    assert visible(raw, target) == [b"<%d>" % number for number in range(9)]
    assert attempt == 5


@both
@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_offsets_and_records_commit_atomically(raw, topic, group, flow, outcome):
    target, producer = raw.create_topic(), open_producer(raw, topic.name)
    flow.write(producer, (target, 0, b"value"))
    flow.move(producer, group, topic, 7)
    assert (committed_offset(raw, group, topic), visible(raw, target)) == (-1, [])

    flow.finish(producer, outcome)

    found = committed_offset(raw, group, topic), visible(raw, target)
    assert found == ((7, [b"value"]) if outcome is COMMIT else (-1, []))


def test_offset_commit_with_the_wrong_producer_id_is_rejected(raw, topic, producer, group):
    assert producer.add_offsets(group) is NONE
    assert producer.commit_offsets(group, topic, 1, version=3) is NONE
    wrong = TransactionalProducer(raw, topic.name).become(producer.producer_id + 10**6, producer.epoch)
    unknown = TransactionalProducer(raw, f"{topic.name}-new").become(producer.producer_id + 10**6, 0)

    for other in (wrong, unknown):
        assert other.add_offsets(group) is MAPPING
        assert [other.commit_offsets(group, topic, 9, version=version) for version in (3, 5)] == [MAPPING] * 2
    TV1.finish(producer)

    assert committed_offset(raw, group, topic) == 1


def test_write_txn_markers_commits_aborts_and_rejects_an_unknown_topic(raw, producer):
    topic = raw.create_topic(partitions=2)
    producer.produce((topic, 0, b"kept"), (topic, 1, b"dropped"))

    ends_of = {0: COMMIT, 1: ABORT}
    outcomes = [write_marker(raw, topic, *producer.identity, end, partition=index) for index, end in ends_of.items()]
    nowhere = write_marker(raw, Topic("nobody", None), *producer.identity, ABORT)

    assert (outcomes, nowhere) == ([NONE, NONE], ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    assert [visible(raw, topic, index) for index in range(2)] == [[b"kept"], []]


# --- complete flows -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", range(4))
def test_whole_flow_works_in_every_old_version(raw, topic, version, group):
    producer = open_producer(raw, topic.name, version=version)
    for outcome in (COMMIT, ABORT, COMMIT):
        while (added := producer.add((topic, 0), version=version)) != [NONE]:
            assert added == [ErrorCode.CONCURRENT_TRANSACTIONS]
        assert producer.produce((topic, 0, b"%d" % outcome), version=11) == [NONE]
        assert producer.add_offsets(group, version=version) is NONE
        assert producer.commit_offsets(group, topic, 5, version=version) is NONE
        assert producer.end(outcome, version=version) is NONE
    settle(raw, topic.name)

    assert (visible(raw, topic), committed_offset(raw, group, topic)) == ([b"1", b"1"], 5)


@both
def test_transaction_is_aborted_after_its_timeout(broker, raw, topic, flow):
    producer = open_producer(raw, topic.name, timeout_ms=5_000)
    flow.write(producer, (topic, 0, b"slow"))
    broker.clock.advance_ms(4_000)
    assert state_of(raw, topic.name) == "Ongoing"

    broker.clock.advance_ms(15_000)
    wait_until(lambda: state_of(raw, topic.name) == "CompleteAbort")

    assert (visible(raw, topic), ends(raw, topic)) == ([], (2, 2))
    assert flow.end(producer, COMMIT) is ErrorCode.PRODUCER_FENCED
    assert flow.write(producer, (topic, 0, b"late"))[0] in {
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.INVALID_PRODUCER_EPOCH,
    }


def test_producer_can_reinitialise_after_a_timeout(broker, raw, topic):
    producer = open_producer(raw, topic.name, timeout_ms=5_000)
    producer.produce((topic, 0, b"slow"))
    broker.clock.advance_ms(20_000)
    wait_until(lambda: state_of(raw, topic.name) == "CompleteAbort")

    again = open_producer(raw, topic.name)
    again.produce((topic, 0, b"again"))
    TV2.finish(again)

    assert (again.producer_id, again.epoch > producer.epoch) == (producer.producer_id, True)
    assert visible(raw, topic) == [b"again"]
