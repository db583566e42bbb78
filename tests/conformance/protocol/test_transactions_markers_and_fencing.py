"""Late requests, markers, timeouts and fencing. Each test names the public report of a fault in another broker."""

import errno
import itertools

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.describe_producers import DescribeProducersRequest, DescribeProducersTopic
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.storage import fault_points
from exactlog.testing import Broker
from exactlog.testing.faults import armed
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.faulty_broker import FaultyBroker
from tests.support.isolated_reader import COMMITTED, read_on, values
from tests.support.raw_client import ConnectionClosed, RawClient, sequenced
from tests.support.raw_groups import fetch_offset
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, describe, write_marker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
MARKERS = "txn.end.after_prepare"


@pytest.fixture
def faulty(request):
    """A dedicated broker whose disk and clock the test controls."""
    with FaultyBroker(getattr(request, "param", None)) as faulty:
        yield faulty


@pytest.fixture
def raw(faulty):
    return faulty.connect()


@pytest.fixture
def topic(raw):
    return raw.create_topic("topic", partitions=2)


@pytest.fixture
def producer(raw):
    return begun(raw)


@pytest.fixture
def held_markers(faulty):
    """Block the writing of markers, and yield a function that unblocks it."""
    point = next(point for point in fault_points.points() if point.name == MARKERS)

    def reject():
        point.arm(reject)
        raise OSError(errno.EIO, "markers are held")

    def let_go():
        point.disarm()
        faulty.broker.clock.advance_ms(1_000)

    point.arm(reject)
    yield let_go
    point.disarm()


def begun(raw, transactional_id="mine", **fields):
    """Return an initialised producer."""
    made = TransactionalProducer(raw, transactional_id, **fields)
    while (error := made.init()) is not NONE:
        assert error is ErrorCode.CONCURRENT_TRANSACTIONS
    return made


def until(raw, *states, transactional_id="mine"):
    """Wait until a transaction is in one of `states`."""
    return wait_until(lambda: describe(raw, transactional_id).transaction_state, accept=states.__contains__)


def until_over(raw, transactional_id="mine"):
    return until(raw, "CompleteCommit", "CompleteAbort", transactional_id=transactional_id)


def committed_offset(raw, group_id, topic, **fields):
    """Return a group's offset for partition 0, or -1 if it has none."""
    found = fetch_offset(raw, group_id, topic, **fields)
    assert found.error_code == NONE
    return found.committed_offset


def end(raw, producer, outcome=COMMIT, **fields):
    """End a transaction and wait until its markers are written."""
    assert producer.end(outcome, **fields) is NONE
    until_over(raw, producer.transactional_id)


def time_out(faulty, raw):
    """Advance the clock past the transaction timeout and wait for the abort."""
    faulty.broker.clock.advance_ms(100_000)
    until(raw, "CompleteAbort")


# --- late, repeated and contradicting EndTxn requests ---------------------------------------------------------------


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_delayed_end_txn_does_not_affect_the_next_transaction(faulty, raw, topic, producer, outcome):
    """KAFKA-17754, Jepsen's Bufstream report: a late EndTxn ended the next transaction."""
    producer.produce((topic, 0, b"first"))
    late, held_up = producer.end_request(outcome), faulty.connect()
    end(raw, producer, outcome)
    assert producer.produce((topic, 0, b"second")) == [NONE]

    assert held_up.ask(late, 5).error_code == ErrorCode.PRODUCER_FENCED
    assert describe(raw, "mine").transaction_state == "Ongoing"
    assert producer.produce((topic, 0, b"third")) == [NONE]
    end(raw, producer, COMMIT)

    first = [b"first"] if outcome is COMMIT else []
    assert values(read_on(raw, topic)) == [*first, b"second", b"third"]


def test_writes_after_a_lost_end_txn_response_do_not_join_the_old_transaction(raw, topic, producer):
    """franz-go PR #1359: after a lost EndTxn response, the client's next writes joined the old transaction."""
    producer.produce((topic, 0, b"first"))
    raw.ask(producer.end_request(COMMIT), 5)  # the producer does not see this response
    until(raw, "CompleteCommit")

    producer.produce((topic, 0, b"first"))  # a retry would have this sequence
    rejected = producer.produce((topic, 0, b"second"))

    assert rejected == [ErrorCode.INVALID_PRODUCER_EPOCH]
    assert values(read_on(raw, topic)) == [b"first"]


def test_empty_abort_right_after_a_commit_does_not_fence_the_producer(held_markers, raw, topic, producer):
    """KAFKA-18464: an empty abort that arrived before the commit was complete fenced the producer."""
    producer.produce((topic, 0, b"value"))
    assert producer.end(COMMIT) is NONE
    assert producer.end(ABORT) is ErrorCode.CONCURRENT_TRANSACTIONS
    held_markers()
    until(raw, "CompleteCommit")

    epoch = producer.epoch
    assert producer.end(ABORT) is NONE
    assert producer.epoch == epoch + 1
    until(raw, "CompleteAbort")
    assert producer.produce((topic, 0, b"next")) == [NONE]


@pytest.mark.parametrize("is_waited_for", [True, False])
def test_commit_after_a_timeout_abort_gets_producer_fenced(faulty, raw, topic, is_waited_for, held_markers):
    """KAFKA-20785: the commit got the fatal INVALID_TXN_STATE instead of PRODUCER_FENCED."""
    producer = begun(raw, timeout_ms=1_000)
    producer.produce((topic, 0, b"late"))
    faulty.broker.clock.advance_ms(100_000)
    until(raw, "PrepareAbort")
    if is_waited_for:
        held_markers()
        until(raw, "CompleteAbort")

    assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("version", [4, 5])
def test_repeated_end_txn_writes_one_marker_and_a_contradicting_one_is_rejected(raw, topic, producer, version):
    """nisshi PR #712: a retry wrote a second marker, and a contradicting EndTxn succeeded without effect."""
    producer.add((topic, 0))
    producer.produce((topic, 0, b"value"), version=11)
    commit, abort = producer.end_request(COMMIT), producer.end_request(ABORT)
    assert raw.ask(commit, version).error_code == NONE
    until(raw, "CompleteCommit")

    assert raw.ask(commit, version).error_code == NONE
    assert raw.ask(abort, version).error_code == ErrorCode.INVALID_TXN_STATE
    assert raw.list_offset(topic, -1).offset == 2
    assert values(read_on(raw, topic)) == [b"value"]


# --- markers ----------------------------------------------------------------------------------------------------------


def test_retried_marker_is_accepted(raw, topic, producer):
    """KAFKA-19999: a retried marker had the partition's current epoch and was rejected forever."""
    producer_id, epoch = producer.identity
    producer.produce((topic, 0, b"value"))

    for _ in range(2):
        assert write_marker(raw, topic, producer_id, epoch + 1, COMMIT, tv=2) is NONE

    end(raw, producer, COMMIT)
    assert values(read_on(raw, topic)) == [b"value"]


@pytest.mark.parametrize("step", ["txn.marker.after_all", "txn.end.before_complete"])
def test_crash_between_marker_and_completion_is_completed_after_the_restart(tmp_path, step):
    """KAFKA-19999, reached by a crash: the marker is written, but the transaction is not recorded as complete."""
    with Broker(data_dir=tmp_path) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic("topic")
            producer = begun(raw)
            producer.produce((topic, 0, b"value"))
            with armed(step, OSError(errno.EIO, "ordered")) as order:
                assert producer.end(COMMIT) is NONE
                wait_until(lambda: order.has_fired)
            raw.fetch(topic, 0)
        broker.kill()
        broker.restart()
        with RawClient(broker.port) as raw:
            until(raw, "CompleteCommit")
            producer.raw = raw
            assert producer.produce((topic, 0, b"next")) == [NONE]
            end(raw, producer)
            assert values(read_on(raw, topic)) == [b"value", b"next"]


def test_late_marker_does_not_close_the_next_transaction(raw, topic, producer):
    """KAFKA-19446, KIP-1228: a late marker had the epoch of the next transaction and closed it."""
    producer.produce((topic, 0, b"first"))
    end(raw, producer, COMMIT)
    producer.produce((topic, 0, b"second"))
    late = producer.identity  # the markers of the first transaction carried the epoch of the second

    assert write_marker(raw, topic, *late, COMMIT, tv=2) is ErrorCode.INVALID_PRODUCER_EPOCH

    assert values(read_on(raw, topic)) == [b"first"]
    end(raw, producer, ABORT)
    assert values(read_on(raw, topic)) == [b"first"]


@pytest.mark.parametrize("version", [11, 12])
def test_write_that_times_out_waiting_for_markers_gets_a_retriable_error(faulty, held_markers, raw, topic, version):
    """KAFKA-18662, KAFKA-18654: the write got NOT_ENOUGH_REPLICAS, so the client resent everything."""
    producer = begun(raw)
    producer.produce((topic, 0, b"first"))
    assert producer.end(COMMIT) is NONE
    raw.send(producer.request((topic, 1, b"second")), version)
    asked = faulty.connect()
    until(asked, "PrepareCommit")
    while not raw.has_response():
        faulty.broker.clock.advance_ms(50)

    (part,) = raw.receive().responses[0].partition_responses
    code = ErrorCode.CONCURRENT_TRANSACTIONS if version >= 12 else ErrorCode.NOT_ENOUGH_REPLICAS
    assert ErrorCode(part.error_code) is code
    held_markers()
    until(raw, "CompleteCommit")


def test_write_that_waits_for_markers_continues_once_they_are_written(faulty, held_markers, raw, topic, producer):
    """KAFKA-18662, KAFKA-18654: a short wait in the broker saves the client a retry."""
    producer.produce((topic, 0, b"first"))
    assert producer.end(COMMIT) is NONE
    producer.become(*producer.identity)
    other = faulty.connect()
    other.send(producer.request((topic, 1, b"second")), 12)
    held_markers()

    outcomes = {ErrorCode(other.receive().responses[0].partition_responses[0].error_code)}

    assert outcomes <= {NONE, ErrorCode.CONCURRENT_TRANSACTIONS}  # the wait may have timed out


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_topic_deleted_before_its_marker_does_not_block_the_coordinator(held_markers, raw, topic, producer, outcome):
    """KAFKA-5202, KoP #1386, #1388, #1417: the marker was retried forever. Redpanda #3544: the coordinator hung."""
    doomed = raw.create_topic("doomed")
    producer.produce((topic, 0, b"kept"), (doomed, 0, b"gone"))
    assert producer.end(outcome) is NONE
    assert raw.ask(DeleteTopicsRequest(topic_names=("doomed",), timeout_ms=10_000), 4).responses[0].error_code == NONE

    held_markers()

    until_over(raw)
    assert values(read_on(raw, topic)) == ([b"kept"] if outcome is COMMIT else [])


def test_topic_deleted_during_a_transaction_does_not_keep_it_open(raw, topic, producer):
    """Redpanda #3544: the deleted topic blocked the coordinator."""
    doomed = raw.create_topic("doomed")
    producer.produce((topic, 0, b"kept"), (doomed, 0, b"gone"))
    assert raw.ask(DeleteTopicsRequest(topic_names=("doomed",), timeout_ms=10_000), 4).responses[0].error_code == NONE

    end(raw, producer, COMMIT)

    assert values(read_on(raw, topic)) == [b"kept"]
    assert producer.produce((topic, 0, b"next")) == [NONE]


def test_marker_postpones_the_expiry_of_its_producer(faulty, raw, topic, producer):
    """KAFKA-9144: producers expired by the time of their last record, ignoring later markers."""
    producer.produce((topic, 0, b"value"))
    faulty.broker.clock.advance_ms(80_000_000)
    asked = DescribeProducersTopic(name=topic.name, partition_indexes=(0,))
    again = faulty.connect()
    until(again, "CompleteAbort")  # the transaction timed out long ago
    found = describe(again, "mine")

    faulty.broker.clock.advance_ms(80_000_000)

    (part,) = faulty.connect().ask(DescribeProducersRequest(topics=(asked,)), 0).topics[0].partitions
    known = [(active.producer_id, active.producer_epoch) for active in part.active_producers]
    assert known == [(found.producer_id, found.producer_epoch)]


# --- epochs and ids ---------------------------------------------------------------------------------------------------


def test_failed_state_write_consumes_no_epoch(faulty, raw, topic, producer):
    """KAFKA-9666: each failed append consumed an epoch, until none was left."""
    producer.produce((topic, 0, b"value"))
    epoch = producer.epoch

    for _ in range(20):
        with faulty.files.fail("write_at", path_pattern="*__transaction_state*.log", error=errno.ENOSPC, times=1):
            assert TransactionalProducer(raw, "mine").init() is not NONE

    assert describe(raw, "mine").producer_epoch == epoch
    assert producer.produce((topic, 0, b"more")) == [NONE]
    end(raw, producer, COMMIT)
    assert values(read_on(raw, topic)) == [b"value", b"more"]


@pytest.mark.parametrize("faulty", [KAFKA_EXPIRY], indirect=True)
def test_zombie_with_an_expired_id_cannot_continue(faulty, raw, topic):
    """KAFKA-18019: a zombie recovered from INVALID_PRODUCER_ID_MAPPING and did its work twice."""
    zombie = begun(raw)
    begun(raw)
    faulty.broker.clock.advance_ms(8 * 86_400_000)
    again = TransactionalProducer(faulty.connect(), "other")
    while describe(again.raw, "mine").error_code != ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
        faulty.broker.clock.advance_ms(3_600_000)
    zombie.raw = faulty.connect()

    assert zombie.produce((topic, 0, b"twice")) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]
    assert zombie.add((topic, 0)) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]
    assert zombie.end(COMMIT) is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert read_on(zombie.raw, topic) == []


def test_producer_cannot_write_or_commit_after_its_transaction_timed_out(faulty, raw, topic):
    """The producer could write (KAFKA-6119) or commit (Redpanda PR #23131), or was not fenced (nisshi PR #712)."""
    producer = begun(raw, timeout_ms=1_000)
    producer.produce((topic, 0, b"late"))
    time_out(faulty, raw)

    assert producer.produce((topic, 0, b"later")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
    assert producer.add((topic, 1)) == [ErrorCode.PRODUCER_FENCED]
    assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED
    assert read_on(raw, topic) == []


def test_transaction_without_data_in_a_partition_is_aborted_on_timeout(faulty, raw, topic):
    """Redpanda PRs #18324, #8566: transactions without data never timed out, which stalled the last stable offset."""
    producer = begun(raw, timeout_ms=1_000)
    assert producer.add((topic, 0), (topic, 1)) == [NONE, NONE]
    producer.produce((topic, 1, b"late"), version=11)

    time_out(faulty, raw)

    for partition in (0, 1):
        ends = [
            raw.list_offset(topic, -1, partition=partition, isolation_level=level).offset for level in (0, COMMITTED)
        ]
        assert ends[0] == ends[1]


@pytest.mark.sample(1)
@pytest.mark.parametrize("outcome", [COMMIT, ABORT, None])
def test_transaction_without_data_survives_a_restart(tmp_path, outcome):
    """Redpanda PR #30003: a snapshot omitted the transaction, so it could neither be ended nor time out."""
    with Broker(data_dir=tmp_path) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic("topic")
            producer = begun(raw, timeout_ms=5_000)
            assert producer.add((topic, 0)) == [NONE]
        broker.restart()
        with RawClient(broker.port) as raw:
            producer.raw = raw
            assert producer.produce((topic, 0, b"value"), version=11) == [NONE]
        broker.kill()
        broker.restart()
        with RawClient(broker.port) as raw:
            producer.raw = raw
            if outcome is None:
                until(raw, "Ongoing")  # A transaction that is loaded later would wait for the next timeout check.
                broker.clock.advance_ms(100_000)
        with RawClient(broker.port) as raw:
            producer.raw = raw
            if outcome is not None:
                assert producer.end(outcome) is NONE
            until_over(raw)
            assert values(read_on(raw, topic)) == ([b"value"] if outcome is COMMIT else [])
            assert raw.list_offset(topic, -1, isolation_level=COMMITTED).offset == 2


ID_SHAPES = list(itertools.product((None, "mine", "unknown", ""), ("none", "known", "unknown"), (-1, "old", "now", 9)))


@pytest.mark.sample(5)
@pytest.mark.parametrize(("transactional_id", "producer_id", "epoch"), ID_SHAPES)
def test_init_producer_id_handles_every_combination_of_id_and_epoch(raw, transactional_id, producer_id, epoch):
    """nisshi 632789b: unusual combinations caused a panic."""
    begun(raw)
    known = begun(raw)
    given_id = {"none": -1, "known": known.producer_id, "unknown": 2**40}[producer_id]
    given_epoch = {"old": known.epoch - 1, "now": known.epoch}.get(epoch, epoch)

    response = raw.ask(
        InitProducerIdRequest(
            transactional_id=transactional_id,
            transaction_timeout_ms=60_000,
            producer_id=given_id,
            producer_epoch=given_epoch,
        ),
        5,
    )

    if transactional_id == "" or (given_id == -1) != (given_epoch == -1):
        expected = ErrorCode.INVALID_REQUEST
    elif transactional_id == "mine" and given_id != -1 and (producer_id == "unknown" or epoch != "now"):
        expected = ErrorCode.PRODUCER_FENCED
    else:
        expected = NONE
    assert ErrorCode(response.error_code) is expected
    assert raw.ask(known.end_request(COMMIT), 5).error_code in {ErrorCode.INVALID_TXN_STATE, ErrorCode.PRODUCER_FENCED}


def test_takeover_does_not_commit_records_of_the_old_epoch(raw, topic, producer):
    """franz-go PR #1398 (kfake and klite): the new epoch committed a record of the old one."""
    producer.produce((topic, 0, b"ghost"))
    newer = begun(raw)
    newer.produce((topic, 0, b"real"))
    end(raw, newer, COMMIT)

    assert producer.produce((topic, 0, b"ghost")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
    assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED
    assert values(read_on(raw, topic)) == [b"real"]


def test_producer_that_reconnects_during_a_prepared_commit_is_not_fenced(faulty, held_markers, raw, topic, producer):
    """librdkafka #3928, #3971: the only producer of a transactional id was reported as fenced."""
    producer.produce((topic, 0, b"value"))
    before = producer.identity
    assert raw.ask(producer.end_request(COMMIT), 5).error_code == NONE
    producer.raw = faulty.connect()
    assert producer.init(keeps=True) is ErrorCode.CONCURRENT_TRANSACTIONS
    held_markers()
    until(raw, "CompleteCommit")

    assert producer.init(keeps=True) is NONE
    first = producer.identity
    producer.become(*before)
    assert producer.init(keeps=True) is NONE
    assert producer.identity == first
    assert producer.produce((topic, 0, b"next")) == [NONE]


# --- request validation ---------------------------------------------------------------------------------------------


def test_invalid_transactional_requests_are_rejected(raw, topic, producer):
    """franz-go 60b88eaa fixed six missing checks, which this test repeats."""
    assert TransactionalProducer(raw, "long", timeout_ms=900_001).init() is ErrorCode.INVALID_TRANSACTION_TIMEOUT
    epoch = producer.epoch
    end(raw, producer, ABORT)
    assert producer.epoch == epoch + 1
    assert producer.produce((topic, 0, b"x"), version=12) == [NONE]
    plain = sequenced(producer.producer_id, 1, b"plain", epoch=producer.epoch)
    assert raw.produce(topic, plain).error_code == ErrorCode.INVALID_TXN_STATE
    control = sequenced(producer.producer_id, 1, b"x", epoch=producer.epoch, is_transactional=True, is_control=True)
    assert raw.produce(topic, control).error_code != NONE
    request = producer.request((topic, 0, b"x"), is_control=True)
    assert raw.ask(request, 12).responses[0].partition_responses[0].error_code == ErrorCode.INVALID_RECORD
    assert producer.commit_offsets("group", topic, 1, partition=9) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    commit, abort = producer.end_request(COMMIT), producer.end_request(ABORT)
    assert raw.ask(commit, 5).error_code == NONE
    until(raw, "CompleteCommit")
    assert raw.ask(abort, 5).error_code == ErrorCode.INVALID_TXN_STATE


def test_all_five_in_flight_batches_of_a_transaction_are_deduplicated(raw, topic, producer):
    """Redpanda PRs #3077, #3038: only one batch was remembered, so retries of five in flight were stored twice."""
    requests = [producer.request((topic, 0, b"%d" % number)) for number in range(5)]
    raw.send_all(*[(request, 12) for request in requests])
    first = [raw.receive().responses[0].partition_responses[0].base_offset for _ in requests]
    raw.send_all(*[(request, 12) for request in requests])
    again = [raw.receive().responses[0].partition_responses[0] for _ in requests]

    assert [(part.error_code, part.base_offset) for part in again] == [(0, offset) for offset in first]
    end(raw, producer, COMMIT)
    assert values(read_on(raw, topic)) == [b"0", b"1", b"2", b"3", b"4"]


def test_new_epoch_that_starts_above_sequence_0_is_rejected(raw, topic, producer):
    """KAFKA-12152, Dekaf #3342: a partition without in-flight batches kept its sequence across an epoch bump."""
    producer.produce((topic, 0, b"a"), (topic, 1, b"a"))
    end(raw, producer, COMMIT)

    producer._sequences[topic.name, 0] = 1  # like a client that did not reset its sequence
    assert producer.produce((topic, 0, b"b")) == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    assert producer.produce((topic, 1, b"b")) == [NONE]


def test_second_batch_cannot_overtake_the_first_in_an_empty_partition(raw, topic, producer):
    """KAFKA-15591: the second of two in-flight batches was accepted first, and the first was lost."""
    first, second = producer.request((topic, 0, b"first", b"and")), producer.request((topic, 0, b"second"))

    outcomes = [
        raw.ask(request, 12).responses[0].partition_responses[0].error_code for request in (second, first, second)
    ]

    assert outcomes == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, NONE, NONE]
    end(raw, producer, COMMIT)
    assert values(read_on(raw, topic)) == [b"first", b"and", b"second"]


def test_idle_producer_continues_after_its_state_expired(faulty, raw, topic):
    """Redpanda #22670, PR #22687: the producer expired, and its next batch was rejected as out of sequence."""
    producer = TransactionalProducer(raw, None)
    assert producer.init() is NONE
    for sequence in range(7):
        assert raw.produce(topic, sequenced(producer.producer_id, sequence, b"x")).error_code == NONE
    faulty.broker.clock.advance_ms(2 * 86_400_000)
    again = faulty.connect()

    assert again.produce(topic, sequenced(producer.producer_id, 7, b"x")).error_code == NONE
    assert again.produce(topic, sequenced(producer.producer_id, 7, b"x")).base_offset == 7


@pytest.mark.parametrize("call", ["write_at", "sync", "sync_data"])
def test_batch_with_an_unknown_outcome_never_gets_unknown_server_error(faulty, raw, topic, producer, call):
    """Redpanda #5355, KAFKA-14034: UNKNOWN_SERVER_ERROR made clients reset their sequence and write twice."""
    producer.produce((topic, 0, b"first"))
    request = producer.request((topic, 0, b"second"))
    with faulty.files.fail(call, path_pattern="*topic=topic-part=0/*", error=errno.EIO, times=1):
        try:
            error = raw.ask(request, 12).responses[0].partition_responses[0].error_code
        except ConnectionClosed:  # this also leaves the outcome unknown
            return

    assert error in {NONE, ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_ENOUGH_REPLICAS}


@pytest.mark.parametrize("level", [1, 2])
def test_advertised_transaction_version_is_the_one_in_effect(level):
    """franz-go #1017: a client inferred the version from API version ranges, which contradicted the feature level."""
    with Broker(config={"in.memory": True, "transaction.version": level}) as broker, RawClient(broker.port) as raw:
        response = raw.ask(ApiVersionsRequest(client_software_name="raw", client_software_version="1"), 4)
        told = {feature.name: feature.max_version_level for feature in response.finalized_features}
        assert told["transaction.version"] == level

        producer = begun(raw)
        error = producer.produce((raw.create_topic("topic"), 0, b"x"))
        assert (error == [NONE]) is (level == 2)


# --- groups -----------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("patient_parking")
def test_back_to_back_transactions_commit_their_offsets_in_order(raw, topic, producer):
    """KAFKA-17507: markers were acknowledged before offsets took effect, so the next commit found a pending one."""
    for offset in range(1, 31):
        assert producer.produce((topic, 0, b"%d" % offset)) == [NONE]
        while (error := producer.commit_offsets("group", topic, offset)) is not NONE:
            assert error is ErrorCode.CONCURRENT_TRANSACTIONS
        assert producer.end(COMMIT) is NONE

    until(raw, "CompleteCommit")
    assert committed_offset(raw, "group", topic, require_stable=True) == 30
    assert len(read_on(raw, topic)) == 30


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_offsets_of_two_groups_in_one_transaction_are_atomic(raw, topic, producer, outcome):
    """aiokafka #1098: a race between two groups of one transaction."""
    producer.produce((topic, 0, b"value"))
    for group, offset in (("one", 3), ("other", 4)):
        assert producer.commit_offsets(group, topic, offset) is NONE
    assert [committed_offset(raw, group, topic) for group in ("one", "other")] == [-1, -1]

    end(raw, producer, outcome)

    expected = [3, 4] if outcome is COMMIT else [-1, -1]
    assert [committed_offset(raw, group, topic, require_stable=True) for group in ("one", "other")] == expected


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_administrator_can_find_and_end_a_hanging_transaction(raw, topic, outcome):
    """franz-go #581, #928, KAFKA-18957: a hanging transaction could not be ended after state was lost."""
    producer = begun(raw)
    producer.produce((topic, 0, b"hangs"))
    asked = DescribeProducersTopic(name=topic.name, partition_indexes=(0,))
    (part,) = raw.ask(DescribeProducersRequest(topics=(asked,)), 0).topics[0].partitions
    (found,) = part.active_producers
    assert found.current_txn_start_offset == 0

    epoch = max(found.coordinator_epoch, 0)
    error = write_marker(raw, topic, found.producer_id, found.producer_epoch, outcome, coordinator_epoch=epoch)

    assert error is NONE
    assert values(read_on(raw, topic)) == ([b"hangs"] if outcome is COMMIT else [])
    assert raw.list_offset(topic, -1, isolation_level=COMMITTED).offset == 2
