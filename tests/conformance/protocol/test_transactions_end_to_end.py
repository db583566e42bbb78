"""Transactions end to end: atomicity, the lifecycle, typical usage patterns and isolation levels.

Configuration, persistence and error codes are tested in `test_transactions_settings_and_errors.py`.
"""

import uuid
from itertools import product

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.transaction.states import TRANSITIONS, TransactionState
from exactlog.testing import Broker
from tests.support.isolated_reader import COMMITTED, UNCOMMITTED, read_on, values
from tests.support.raw_client import RawClient, batch_of, sequenced
from tests.support.raw_groups import fetch_offset
from tests.support.raw_transactions import (
    ABORT,
    COMMIT,
    TransactionalProducer,
    describe,
    list_transactions,
    produced,
)
from tests.support.transaction_steps import FLOWS, ends, no_markers, open_producer, settle, state_of, visible
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
TV1, TV2 = FLOWS
FENCED = {ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED}
BULK = 5_000

both = pytest.mark.parametrize("flow", FLOWS, ids=repr)


@pytest.fixture
def producer(raw, topic):
    return open_producer(raw, topic.name)


@pytest.fixture
def group():
    return f"group-{uuid.uuid4().hex[:8]}"


def everything(raw, topic, partition=0):
    return values(read_on(raw, topic, partition=partition, isolation=UNCOMMITTED))


# --- basic scenarios ------------------------------------------------------------------------------------------------


@both
@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_bulk_produce_is_all_or_nothing(raw, flow, outcome):
    topic = raw.create_topic(partitions=4)
    producer = open_producer(raw, topic.name)
    expected = [[b"%d" % number for number in range(index, BULK, 4)] for index in range(4)]
    for start in range(0, len(expected[0]), 250):
        batches = [(topic, index, *of_partition[start : start + 250]) for index, of_partition in enumerate(expected)]
        assert flow.write(producer, *batches) == [NONE] * 4
    assert [visible(raw, topic, index) for index in range(4)] == [[]] * 4

    flow.finish(producer, outcome)

    assert [visible(raw, topic, index) for index in range(4)] == (expected if outcome is COMMIT else [[]] * 4)


@both
def test_abort_leaves_nothing_open_in_the_partition_or_the_coordinator(raw, topic, producer, flow):
    flow.write(producer, (topic, 0, b"value"))
    flow.finish(producer, ABORT)

    assert (visible(raw, topic), everything(raw, topic)) == ([], [b"value"])
    assert ends(raw, topic) == (2, 2)
    assert describe(raw, topic.name).topics == ()


@both
def test_timed_out_transaction_is_aborted_automatically(flow):
    with Broker(config={"in.memory": True}) as own, RawClient(own.port) as raw:
        topic = raw.create_topic()
        producer = open_producer(raw, "mine", timeout_ms=1_000)
        flow.write(producer, (topic, 0, b"slow"))

        own.clock.advance_ms(11_001)
        wait_until(lambda: state_of(raw, "mine") == "CompleteAbort")

        assert (visible(raw, topic), ends(raw, topic)) == ([], (2, 2))
        assert own.metrics()["exactlog_transactions_timed_out_total"] == 1


@both
def test_concurrent_transactions_in_one_partition_end_independently(raw, topic, flow):
    one, two = (open_producer(raw, f"{topic.name}-{number}") for number in range(2))
    for number in range(3):
        flow.write(one, (topic, 0, b"one %d" % number))
        flow.write(two, (topic, 0, b"two %d" % number))
    mine = {one.transactional_id, two.transactional_id}
    open_now = list_transactions(raw, state_filters=("Ongoing",)).transaction_states
    assert {found.transactional_id for found in open_now} >= mine
    assert one.producer_id != two.producer_id

    flow.finish(two, COMMIT)
    assert visible(raw, topic) == []  # blocked by the first producer's open transaction
    flow.finish(one, ABORT)

    assert visible(raw, topic) == [b"two 0", b"two 1", b"two 2"]


@both
def test_transaction_spans_several_partitions_and_topics(raw, flow):
    topics = [raw.create_topic(partitions=2) for _ in range(3)]
    places = list(product(topics, range(2)))
    producer = open_producer(raw, topics[0].name)
    assert producer.add(*places) == [NONE] * 6

    assert flow.write(producer, *[(*place, b"value") for place in places]) == [NONE] * 6
    flow.finish(producer)

    assert [visible(raw, *place) for place in places] == [[b"value"]] * 6
    assert settle(raw, topics[0].name) == "CompleteCommit"


def test_sequence_tracking_detects_duplicates_gaps_and_old_epochs(raw, topic, producer):
    producer_id, epoch = producer.identity

    def send(first, count, epoch=epoch):
        batch = sequenced(producer_id, first, *[b"%d" % (first + index) for index in range(count)], epoch=epoch)
        found = raw.produce(topic, batch)
        return ErrorCode(found.error_code), found.base_offset

    assert send(0, 5) == (NONE, 0)
    assert send(0, 5) == (NONE, 0)  # a duplicate gets its original offset
    assert send(5, 5) == (NONE, 5)
    assert send(20, 5)[0] is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert send(0, 1, epoch + 1) == (NONE, 10)
    assert send(10, 5, epoch)[0] is ErrorCode.INVALID_PRODUCER_EPOCH
    assert ends(raw, topic) == (11, 11)


def test_sequences_are_tracked_for_each_producer(raw, topic):
    producers = [open_producer(raw, f"{topic.name}-{number}") for number in range(2)]

    found = [raw.produce(topic, sequenced(each.producer_id, 0, b"first")) for each in producers * 2]

    assert [(each.error_code, each.base_offset) for each in found] == [(0, 0), (0, 1)] * 2


@both
def test_read_committed_hides_open_and_aborted_transactions(raw, topic, producer, flow):
    raw.produce(topic, batch_of(b"plain"))
    flow.write(producer, (topic, 0, b"dropped"))
    raw.produce(topic, batch_of(b"plain behind"))
    assert (visible(raw, topic), ends(raw, topic)) == ([b"plain"], (1, 3))

    flow.finish(producer, ABORT)
    flow.write(producer, (topic, 0, b"kept"))
    flow.finish(producer, COMMIT)

    assert visible(raw, topic) == [b"plain", b"plain behind", b"kept"]
    assert everything(raw, topic) == [b"plain", b"dropped", b"plain behind", b"kept"]


@both
def test_consume_transform_produce_commits_offsets_with_the_output(raw, topic, group, flow):
    """Offsets are accepted only once the group is part of the transaction."""
    target = raw.create_topic()
    producer = open_producer(raw, topic.name)
    assert producer.commit_offsets(group, topic, 150, version=3) is ErrorCode.INVALID_TXN_STATE

    for offset, outcome in (150, COMMIT), (200, COMMIT), (250, ABORT):
        assert flow.write(producer, (target, 0, b"%d" % offset)) == [NONE]
        assert flow.move(producer, group, topic, offset) is NONE
        flow.finish(producer, outcome)

    assert visible(raw, target) == [b"150", b"200"]
    assert fetch_offset(raw, group, topic).committed_offset == 200


# --- exactly-once semantics and lifecycle ---------------------------------------------------------------------------


@both
def test_records_of_a_transaction_are_all_visible_or_all_hidden(raw, flow):
    topic = raw.create_topic(partitions=3)
    producer = open_producer(raw, topic.name)
    for number in range(6):
        flow.write(producer, *[(topic, index, b"%d" % number, b"%d" % number) for index in range(3)])
        whole = [b"%d" % (each // 2 * 2) for each in range(number + number % 2)]
        assert [visible(raw, topic, index) for index in range(3)] == [whole] * 3
        flow.finish(producer, ABORT if number % 2 else COMMIT)


def test_duplicate_writes_in_a_transaction_are_suppressed(raw, topic, producer):
    requests = [producer.request((topic, 0, b"%d" % number)) for number in range(5)]

    responses = [produced(raw.ask(request, 12)) for request in requests * 2]
    TV2.finish(producer)

    assert responses == [[NONE]] * 10
    assert visible(raw, topic) == [b"0", b"1", b"2", b"3", b"4"]


@both
@pytest.mark.parametrize(
    ("outcome", "path"),
    [(COMMIT, ["PrepareCommit", "CompleteCommit"]), (ABORT, ["PrepareAbort", "CompleteAbort"])],
)
def test_transaction_moves_from_ongoing_through_prepare_to_complete(broker, raw, topic, flow, *, outcome, path):
    """Completion clears the transaction's partitions. The transactional id remains until it expires."""
    producer = open_producer(raw, topic.name)
    seen = []
    for step in (
        lambda: producer.add((topic, 0)),
        lambda: producer.produce((topic, 0, b"value"), version=11),
        lambda: producer.add_offsets(topic.name),
        lambda: producer.commit_offsets(topic.name, topic, 1, version=3),
    ):
        assert step() in (NONE, [NONE])
        seen.append(state_of(raw, topic.name))
    assert seen == ["Ongoing"] * 4
    with no_markers():
        assert flow.end(producer, outcome) is NONE
        assert state_of(raw, topic.name) == path[0]
    broker.clock.advance_ms(1_000)

    assert settle(raw, topic.name) == path[1]
    assert describe(raw, topic.name).topics == ()


# --- state machine --------------------------------------------------------------------------------------------------

S = TransactionState
STATES = {
    # state            can add, can end, is terminal
    S.ONGOING:         (True,   True,    False),
    S.PREPARE_COMMIT:  (False,  False,   False),
    S.PREPARE_ABORT:   (False,  False,   False),
    S.COMPLETE_COMMIT: (False,  False,   True),
    S.COMPLETE_ABORT:  (False,  False,   True),
    S.DEAD:            (False,  False,   True),
}  # fmt: skip


@pytest.mark.parametrize("state", STATES, ids=lambda state: state.kafka_name)
def test_transition_table_allows_adding_and_ending_only_while_ongoing(state):
    """As in Kafka, adding a partition in a complete state starts the next transaction."""
    can_add, can_end, is_terminal = STATES[state]
    follow = TRANSITIONS[state]

    assert (S.ONGOING in follow and state.is_open) == can_add
    assert (S.PREPARE_COMMIT in follow) == can_end
    assert (not follow & {S.PREPARE_COMMIT, S.COMPLETE_COMMIT, S.COMPLETE_ABORT}) == is_terminal


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_prepared_transaction_accepts_no_partition_and_no_other_outcome(broker, raw, topic, producer, outcome):
    flow = TV1
    flow.write(producer, (topic, 0, b"value"))
    with no_markers():
        flow.end(producer, outcome)
        assert producer.add((topic, 0)) == [ErrorCode.CONCURRENT_TRANSACTIONS]
        assert flow.end(producer, not outcome) is ErrorCode.INVALID_TXN_STATE
        assert flow.end(producer, outcome) is ErrorCode.CONCURRENT_TRANSACTIONS
    broker.clock.advance_ms(1_000)

    assert settle(raw, topic.name) == ("CompleteCommit" if outcome is COMMIT else "CompleteAbort")


@both
@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_complete_transaction_is_final_and_the_next_one_is_independent(raw, topic, producer, flow, *, outcome):
    flow.write(producer, (topic, 0, b"first"))
    flow.finish(producer, outcome)
    assert flow.end(producer, not outcome) is (
        NONE if flow is TV2 and outcome is COMMIT else ErrorCode.INVALID_TXN_STATE
    )
    settle(raw, topic.name)

    flow.write(producer, (topic, 0, b"second"))
    flow.finish(producer, ABORT)

    assert visible(raw, topic) == ([b"first"] if outcome is COMMIT else [])


@pytest.fixture
def forgetful():
    """A broker that expires transactional ids after a minute and never times out a transaction."""
    config = {"in.memory": True, "transactional.id.expiration.ms": 60_000, "write_abort_markers": False}
    with Broker(config=config) as running:
        yield running


AN_HOUR_MS = 3_600_001
"""The expiry check runs hourly, as in Kafka. Idle connections are closed sooner, so the tests reconnect."""


def test_expired_transactional_id_returns_invalid_producer_id_mapping(forgetful):
    with RawClient(forgetful.port) as raw:
        topic = raw.create_topic(retention_ms=-1)
        producer = open_producer(raw, "mine")
        producer.produce((topic, 0, b"value"))
        TV2.finish(producer)
    forgetful.clock.advance_ms(AN_HOUR_MS)

    with RawClient(forgetful.port) as raw:
        wait_until(lambda: not list_transactions(raw).transaction_states)
        producer.raw = raw
        assert ErrorCode(describe(raw, "mine").error_code) is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        assert producer.add((topic, 0)) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]
        assert producer.end(COMMIT) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
        again = open_producer(raw, "mine")
        assert (again.producer_id > producer.producer_id, again.epoch) == (True, 0)
        assert visible(raw, topic) == [b"value"]


def test_id_with_an_open_transaction_does_not_expire(forgetful):
    with RawClient(forgetful.port) as raw:
        topic = raw.create_topic(retention_ms=-1)
        producer = open_producer(raw, "mine")
        open_producer(raw, "idle")
        producer.produce((topic, 0, b"value"))
    forgetful.clock.advance_ms(AN_HOUR_MS)

    with RawClient(forgetful.port) as raw:
        wait_until(lambda: len(list_transactions(raw).transaction_states) <= 1)
        producer.raw = raw
        assert state_of(raw, "mine") == "Ongoing"
        TV2.finish(producer)
        assert visible(raw, topic) == [b"value"]


# --- usage patterns -------------------------------------------------------------------------------------------------


@both
def test_explicitly_added_partition_commits(raw, flow):
    orders = raw.create_topic()
    producer = open_producer(raw, f"{orders.name}-my-txn", timeout_ms=60_000)
    assert producer.add((orders, 0)) == [NONE]
    assert flow.write(producer, (orders, 0, b"order")) == [NONE]
    flow.finish(producer)

    assert visible(raw, orders) == [b"order"]


@both
def test_explicitly_added_partitions_of_two_topics_commit_together(raw, flow):
    orders, audit_log = raw.create_topic(partitions=2), raw.create_topic()
    places = [(orders, 0), (orders, 1), (audit_log, 0)]
    producer = open_producer(raw, f"{orders.name}-my-txn")
    assert producer.add(*places) == [NONE] * 3
    flow.write(producer, *[(*place, b"value") for place in places])
    flow.finish(producer)

    assert [visible(raw, *place) for place in places] == [[b"value"]] * 3


def test_consume_transform_produce_works_with_explicit_adds(raw, group):
    source, target = raw.create_topic(), raw.create_topic()
    producer = open_producer(raw, f"{source.name}-ctp-txn")
    assert producer.add((target, 0)) == [NONE]
    assert producer.produce((target, 0, b"out"), version=11) == [NONE]
    assert producer.add_offsets(group) is NONE
    assert producer.commit_offsets(group, source, 150, version=3) is NONE
    assert fetch_offset(raw, group, source).committed_offset == -1
    TV1.finish(producer)

    assert (visible(raw, target), fetch_offset(raw, group, source).committed_offset) == ([b"out"], 150)


# --- isolation levels -----------------------------------------------------------------------------------------------


def test_read_uncommitted_sees_records_of_an_open_transaction(raw, topic, producer):
    producer.produce((topic, 0, b"in flight"))

    found = raw.fetch(topic, 0, isolation_level=0)

    assert (UNCOMMITTED, found.high_watermark, everything(raw, topic)) == (0, 1, [b"in flight"])
    assert not found.aborted_transactions


def test_read_committed_sees_only_records_below_the_last_stable_offset(raw, topic, producer):
    raw.produce(topic, batch_of(b"below"))
    producer.produce((topic, 0, b"in flight"))

    found = raw.fetch(topic, 0, isolation_level=1)

    assert (COMMITTED, found.last_stable_offset, visible(raw, topic)) == (1, 1, [b"below"])


@both
def test_last_stable_offset_is_the_first_offset_of_the_oldest_open_transaction(raw, topic, flow):
    """Without an open transaction, it equals the high watermark."""
    assert ends(raw, topic) == (0, 0)
    raw.produce(topic, batch_of(b"plain"))
    assert ends(raw, topic) == (1, 1)
    producers = [open_producer(raw, f"{topic.name}-{number}") for number in range(3)]
    for each in producers:
        flow.write(each, (topic, 0, b"value"))
    assert ends(raw, topic) == (1, 4)

    expected = [(1, 5), (3, 6), (7, 7)]
    for number, then in zip((1, 0, 2), expected, strict=True):
        flow.finish(producers[number], ABORT if number == 1 else COMMIT)
        assert ends(raw, topic) == then


def test_fetch_responses_list_the_aborted_transactions(raw, topic, producer):
    aborted = []
    for number in range(4):
        offset = ends(raw, topic)[1]
        producer.produce((topic, 0, b"%d" % number))
        aborted += [(producer.producer_id, offset)] if number % 2 else []
        TV2.finish(producer, ABORT if number % 2 else COMMIT)

    listed = set()
    for offset in range(8):
        found = raw.fetch(topic, offset, isolation_level=1)
        listed |= {(each.producer_id, each.first_offset) for each in found.aborted_transactions}

    assert listed == set(aborted)
    assert visible(raw, topic) == [b"0", b"2"]


# --- independence and fencing ---------------------------------------------------------------------------------------


def test_adding_partitions_to_one_transaction_does_not_block_another(broker, raw, topic, producer):
    other_topic = raw.create_topic()
    other = open_producer(raw, f"{topic.name}-other")
    producer.produce((topic, 0, b"held"))
    with no_markers():
        producer.end(COMMIT)
        assert other.add((topic, 0), (other_topic, 0)) == [NONE] * 2
        assert other.produce((other_topic, 0, b"value")) == [NONE]
    broker.clock.advance_ms(1_000)
    settle(raw, topic.name)
    TV2.finish(other)

    assert (visible(raw, topic), visible(raw, other_topic)) == ([b"held"], [b"value"])


@both
def test_zombie_is_fenced_in_every_partition(raw, topic, flow):
    """This includes partitions that the successor has never written to."""
    places = [(made, 0) for made in (topic, raw.create_topic(), raw.create_topic())]
    zombie = open_producer(raw, topic.name)
    flow.write(zombie, (*places[0], b"zombie"))
    successor = open_producer(raw, topic.name)
    flow.write(successor, (*places[1], b"successor"))

    assert all(set(flow.write(zombie, (*place, b"zombie"))) <= FENCED for place in places)
    assert zombie.add_offsets("group") is ErrorCode.PRODUCER_FENCED
    assert zombie.commit_offsets("group", topic, 1) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert [flow.end(zombie, outcome) for outcome in (COMMIT, ABORT)] == [ErrorCode.PRODUCER_FENCED] * 2
    assert zombie.init(keeps=True) is ErrorCode.CONCURRENT_TRANSACTIONS  # as in Kafka, this aborts the open transaction
    last = open_producer(raw, topic.name)
    flow.write(last, (*places[2], b"last"))
    flow.finish(last)

    assert [visible(raw, *place) for place in places] == [[], [], [b"last"]]


def test_second_producer_aborts_an_open_transaction_instead_of_joining_it(raw, topic, producer):
    """Joining would give two producers one identity. As in Kafka, the second producer gets a higher epoch."""
    producer.produce((topic, 0, b"first"))

    second = TransactionalProducer(raw, topic.name)

    assert second.init() is ErrorCode.CONCURRENT_TRANSACTIONS
    assert open_producer(raw, topic.name).epoch > producer.epoch
    assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED
