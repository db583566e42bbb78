"""The sink's begin, write and commit steps against a real broker, without Spark."""

import pickle
import threading
import time
import uuid

import pyarrow as pa
import pytest

from exactlog.client.adapters import connect
from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, NotFoundError, UnavailableError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.pipeline.write import pieces, sink_transaction, task_writer
from exactlog.pipeline.write.batch_record import BatchId, Recorded, TwoQueriesError
from exactlog.pipeline.write.encode import InvalidRowError
from exactlog.pipeline.write.sink_transaction import (
    SharedPartitionError,
    TakenOverError,
    TaskFailure,
    TaskOutcome,
    TransactionEndedError,
    TransactionTimedOutError,
    UnlikeReportError,
    abort,
    begin,
    commit,
)
from exactlog.pipeline.write.task_writer import RetriedTaskError, check_attempt, run_task, write_rows
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker
from tests.support.waiting import wait_until
from tests.support.written_topics import committed_in, committed_values, is_ongoing, recorded_offsets

HEADERS = pa.list_(pa.struct([("name", pa.string()), ("value", pa.binary())]))
TIMEOUT_MS = 1_000


@pytest.fixture(scope="module", params=[2, 1], ids=["level 2", "level 1"])
def broker(request):
    """A broker at each level of `transaction.version`."""
    with Broker(config={"transaction.version": request.param, "check_interval_ms": 100}) as running:
        yield running


@pytest.fixture
def options(broker):
    name = f"sink-{uuid.uuid4().hex[:12]}"
    broker.create_topic(name, partitions=3)
    return WriteOptions(bootstrap=broker.bootstrap_servers, topic=name, txn_app_id=name, txn_version=0)


def changed(options, **fields):
    return WriteOptions(**({name: getattr(options, name) for name in options.__struct_fields__} | fields))


def rows(values, *, partition=0, **columns):
    given = {"value": pa.array(values, pa.binary()), "partition": pa.array([partition] * len(values), pa.int32())}
    given |= columns
    return pa.record_batch(list(given.values()), list(given))


def write(options, transaction, *batches, version=0, query=None, task=0):
    return write_rows(options, transaction, BatchId(version, query), batches, spread_from=task)


def write_batch(options, *batches, version=0, query=None):
    """Begin, write and commit a batch of one task. Return whether any row was written."""
    outcome = write(options, begin(options, options.group_id), *batches, version=version, query=query)
    commit(options, [outcome])
    return bool(outcome.written)


def values_of(options, **how):
    return committed_values(options.bootstrap, options.topic, **how)


# --- written records --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("codec", Compression)
def test_all_record_fields_are_written(options, codec):
    batch = rows(
        [b"one", None, b""],
        key=pa.array([b"k", b"", None], pa.binary()),
        headers=pa.array([[{"name": "h", "value": b"1"}, {"name": "h", "value": None}], None, []], HEADERS),
        timestamp=pa.array([1_234_567, 2_000_000, 0], pa.timestamp("us", tz="UTC")),
    )
    assert write_batch(changed(options, compression=codec), batch)
    found = [consumed.record for consumed in committed_in(options.bootstrap, options.topic)[0]]
    assert [(record.key, record.value, record.headers, record.timestamp_ms) for record in found] == [
        (b"k", b"one", (("h", b"1"), ("h", None)), 1_234),
        (b"", None, (), 2_000),
        (None, b"", (), 0),
    ]


def test_rows_are_invisible_until_the_commit(options):
    transaction = begin(options, options.group_id)
    outcomes = [write(options, transaction, rows([b"%d" % task] * 5, partition=task), task=task) for task in range(3)]
    assert values_of(options, while_open=True) == []
    assert recorded_offsets(options.bootstrap, options.txn_app_id) == {}
    commit(options, outcomes)
    assert values_of(options) == [b"0"] * 5 + [b"1"] * 5 + [b"2"] * 5
    assert recorded_offsets(options.bootstrap, options.txn_app_id) == {
        (options.topic, 0): (1, '{"query":null,"v":6,"inputs":{"0":"#15"},"runs":[1]}')
    }


def test_aborted_batch_leaves_no_rows_and_no_record(options):
    transaction = begin(options, options.group_id)
    write(options, transaction, rows([b"lost"]))
    abort(options, transaction)
    abort(options, transaction)  # a second abort is harmless
    assert not is_ongoing(options.bootstrap, options.txn_app_id)
    assert values_of(options) == []
    assert write_batch(options, rows([b"kept"]))
    assert values_of(options) == [b"kept"]


@pytest.mark.sample(1)
def test_many_rows_are_sent_in_ordered_bounded_batches(options):
    count, per_batch = 150_000, 10_000
    numbers = [b"%0100d" % number for number in range(count)]
    assert write_batch(options, *(rows(numbers[start : start + per_batch]) for start in range(0, count, per_batch)))
    found = committed_in(options.bootstrap, options.topic)[0]
    assert [consumed.record.value for consumed in found] == numbers
    headers = {consumed.batch.base_offset: consumed.batch for consumed in found}.values()
    assert len(headers) > count * 132 // task_writer.BATCH_BYTES_MAX
    assert max(header.size_bytes for header in headers) <= task_writer.BATCH_BYTES_MAX
    assert max(header.record_count for header in headers) <= task_writer.BATCH_ROWS_MAX


def test_buffered_rows_are_bounded_across_partitions(broker, options, monkeypatch):
    monkeypatch.setattr(pieces, "JOINED_BYTES_MAX", 5_000)
    monkeypatch.setattr(task_writer, "PENDING_BYTES_MAX", 20_000)
    monkeypatch.setattr(task_writer, "IN_FLIGHT_BYTES_MAX", 5_000)
    batches = [rows([b"%0100d" % number] * 3, partition=number % 3) for number in range(200)]
    assert write_batch(options, *batches)
    found = committed_in(options.bootstrap, options.topic)
    assert [len(consumed) for consumed in found.values()] == [201, 201, 198]
    assert [len({each.batch.base_offset for each in consumed}) > 2 for consumed in found.values()] == [True] * 3


def test_oversized_batch_is_split(broker, options):
    small = changed(options, topic=f"{options.topic}-small")
    broker.create_topic(small.topic, partitions=1, config={"max.message.bytes": 5_000})
    numbers = [b"%0100d" % number for number in range(1_000)]
    assert write_batch(small, rows(numbers))
    found = committed_in(small.bootstrap, small.topic)[0]
    assert [consumed.record.value for consumed in found] == numbers
    assert max(consumed.batch.size_bytes for consumed in found) <= 5_000

    failure = run_task(small, begin(small, small.group_id), BatchId(1, None), [rows([b"x" * 5_000])], spread_from=0)
    with pytest.raises(InvalidRowError, match=f"large.*topic {small.topic}.* 5"):
        commit(small, [failure])
    assert len(values_of(small)) == 1_000


def test_empty_batch_does_not_use_up_its_number(options):
    assert not write_batch(options)
    assert [write_batch(options, rows([b"late"])) for _ in range(2)] == [True, False]
    assert values_of(options) == [b"late"]


def test_batch_without_txn_app_id_is_always_written_and_never_recorded(options):
    nameless = changed(options, txn_app_id=None, txn_version=None)
    for _ in range(2):
        outcome = write(nameless, begin(nameless, options.topic), rows([b"again"]), version=None)
        commit(nameless, [outcome])
    commit(nameless, [write(nameless, begin(nameless, options.topic), version=None)])
    assert values_of(options) == [b"again"] * 2
    assert recorded_offsets(options.bootstrap, options.topic) == {}


def test_write_to_several_topics_records_the_batch_in_each(broker, options):
    others = [f"{options.topic}-{number}" for number in range(2)]
    for name in others:
        broker.create_topic(name, partitions=2)
    spread = changed(options, topic=None)
    batch = rows([b"a", b"b"], partition=1, topic=pa.array(others))
    assert write_batch(spread, batch)
    assert not write_batch(spread, batch)
    assert [committed_values(options.bootstrap, name) for name in others] == [[b"a"], [b"b"]]
    assert recorded_offsets(options.bootstrap, options.txn_app_id) == {
        (name, 0): (1, '{"query":null,"v":6,"inputs":{"0":"#1"},"runs":[1]}') for name in others
    }
    assert write_batch(spread, rows([b"c"], partition=1, topic=pa.array(others[:1])), version=1)
    assert begin(spread, spread.group_id).recorded == {
        others[0]: Recorded(1, None, {0: "#1", 1: "#1"}, runs=(2,)),
        others[1]: Recorded(0, None, {0: "#1"}),
    }


# --- exactly once -----------------------------------------------------------------------------------------------------


def test_recorded_batch_is_skipped(options):
    assert write_batch(options, rows([b"x"]), version=4, query="q")
    assert write_batch(options, rows([b"w"]), version=2, query="q")
    for version in (4, 2):
        assert not write_batch(options, rows([b"again"]), version=version, query="q")
        assert recorded_offsets(options.bootstrap, options.txn_app_id)[options.topic, 0][0] == 5
    assert write_batch(options, rows([b"y"]), version=5, query="q")
    assert values_of(options) == [b"w", b"x", b"y"]
    assert begin(options, options.group_id).recorded == {options.topic: Recorded(5, "q", runs=(2, 1, 1, 2))}


def test_one_name_and_version_is_written_once_to_each_topic(broker, options):
    rejects, late = f"{options.topic}-rejects", f"{options.topic}-late"
    assert write_batch(options, rows([b"good"]))
    assert write_batch(changed(options, topic=rejects), rows([b"bad"]))
    assert not write_batch(changed(options, topic=rejects), rows([b"again"]))

    assert write_batch(changed(options, topic=None), rows([b"again", b"new"], topic=pa.array([rejects, late])))

    found = [committed_values(options.bootstrap, topic) for topic in (options.topic, rejects, late)]
    assert found == [[b"good"], [b"bad"], [b"new"]]


def test_other_query_may_write_only_newer_batch_numbers(options):
    assert write_batch(options, rows([b"x"]), version=4, query="first")
    with pytest.raises(TwoQueriesError, match=r"first.* 4.* 4.*second"):
        write_batch(options, rows([b"again"]), version=4, query="second")
    assert not write_batch(options, rows([b"again"]), version=4)  # a job without a query id may be a rerun
    assert write_batch(options, rows([b"y"]), version=5, query="second")
    assert values_of(options) == [b"x", b"y"]


def test_begin_aborts_and_fences_an_earlier_driver(options):
    left = begin(options, options.group_id)
    outcome = write(options, left, rows([b"left"]))
    assert write_batch(options, rows([b"x"]))
    with pytest.raises(TakenOverError, match=f"txnAppId {options.txn_app_id}"):
        commit(options, [outcome])
    failure = run_task(options, left, BatchId(0, None), [rows([b"late"])], spread_from=0)
    assert type(failure.cause) is TakenOverError
    assert values_of(options) == [b"x"]


def test_commit_with_a_lost_response_is_found_by_the_next_attempt(options):
    outcome = write(options, begin(options, options.group_id), rows([b"x"]))
    commit(options, [outcome])
    abort(options, outcome.transaction)  # as Spark does when a commit has failed
    assert not write_batch(options, rows([b"x"]))
    assert values_of(options) == [b"x"]


def test_broker_restart_during_a_batch_loses_and_duplicates_nothing(broker, options):
    def slowly():
        yield rows([b"%d" % number for number in range(100)])
        broker.restart()
        yield rows([b"%d" % number for number in range(100, 200)])

    expected = sorted(b"%d" % number for number in range(200))
    end = run_task(options, begin(options, options.group_id), BatchId(0, None), slowly(), spread_from=0)
    if isinstance(end, TaskOutcome):
        commit(options, [end])
    else:
        assert write_batch(options, *slowly())
    assert values_of(options) == expected


# --- one owner for each partition -----------------------------------------------------------------------------


def test_task_rejects_a_partition_that_another_task_wrote(options):
    transaction = begin(options, options.group_id)
    first = write(options, transaction, rows([b"x"]))
    second = run_task(options, transaction, BatchId(0, None), [rows([b"y"])], spread_from=1)
    with pytest.raises(SharedPartitionError, match=f"partition 0 of topic {options.topic}") as caught:
        commit(options, [first, second])
    assert "not committed" in caught.value.hint
    abort(options, transaction)
    assert values_of(options) == []


def test_second_copy_of_an_owner_does_not_abort_the_batch_if_spark_drops_its_result(options):
    transaction = begin(options, options.group_id)
    first = write(options, transaction, rows([b"x"]))
    dropped = run_task(options, transaction, BatchId(0, None), [rows([b"x"])], spread_from=0)

    commit(options, [first])

    assert isinstance(dropped.error(), SharedPartitionError)
    assert values_of(options) == [b"x"]


def test_retry_rejects_the_records_of_an_earlier_attempt(options):
    """When Spark reruns a stage, the new attempt is again number 0 and writes the same number of rows."""
    transaction = begin(options, options.group_id)
    write(options, transaction, rows([b"x"]))
    with pytest.raises(SharedPartitionError):
        write(options, transaction, rows([b"y"]))


def test_concurrent_tasks_in_one_partition_are_detected_by_sequence(options, monkeypatch):
    monkeypatch.setattr(task_writer, "is_written_to", unseen)
    transaction = begin(options, options.group_id)
    write(options, transaction, rows([b"x"] * 3))
    with pytest.raises(SharedPartitionError):
        write(options, transaction, rows([b"y"] * 2), task=1)


def test_tasks_with_equal_row_counts_in_one_partition_are_detected_at_commit(options, monkeypatch):
    monkeypatch.setattr(task_writer, "is_written_to", unseen)
    transaction = begin(options, options.group_id)
    outcomes = [write(options, transaction, rows([b"x"]), task=task) for task in range(2)]
    with pytest.raises(SharedPartitionError):
        commit(options, outcomes)


async def unseen(*_):
    return False


@pytest.mark.parametrize("sequence", [1, 0])
def test_unreported_records_prevent_the_commit(options, sequence):
    """Simulates a zombie attempt that writes to the transaction without reporting it."""
    transaction = begin(options, options.group_id)
    outcome = write(options, transaction, rows([b"x"]))
    client_thread = sink_transaction.ClientThread(options.connection, sink_transaction.SINK_SETTINGS)
    stray = build_batch(
        [NewRecord(b"stray")],
        producer_id=transaction.shared.producer_id,
        producer_epoch=transaction.shared.producer_epoch,
        base_sequence=sequence,
        is_transactional=True,
    )
    place = TopicPartition(options.topic, 0)
    with client_thread as thread:
        thread.run(lambda client: client.join_transaction(transaction.shared).send_batch(place, stray))
    if sequence == 0:  # the broker treats it as a duplicate of the first batch
        commit(options, [outcome])
        assert values_of(options) == [b"x"]
        return
    with pytest.raises(UnlikeReportError, match=" 1 records"):
        commit(options, [outcome])
    abort(options, transaction)
    assert values_of(options) == []


# --- ended transactions -----------------------------------------------------------------------------------------------


def test_slow_batch_reports_the_transaction_timeout(options):
    hasty = changed(options, transaction_timeout_ms=TIMEOUT_MS)
    outcome = write(hasty, begin(hasty, hasty.group_id), rows([b"x"]))
    wait_until_ended(hasty)
    with pytest.raises(TransactionTimedOutError, match=r"transactionTimeoutMs \(1000\)") as caught:
        commit(hasty, [outcome])
    assert "transaction.max.timeout.ms" in caught.value.hint
    assert values_of(options) == []


def test_task_started_after_the_timeout_reports_it(options):
    hasty = changed(options, transaction_timeout_ms=TIMEOUT_MS)

    def slowly():
        yield rows([b"x"] * 20_000)
        wait_until_ended(hasty)
        yield rows([b"y"] * 20_000, partition=1)

    transaction = begin(hasty, hasty.group_id)
    write(hasty, transaction, rows([b"first"], partition=2), task=1)
    failure = run_task(hasty, transaction, BatchId(0, None), slowly(), spread_from=0)
    with pytest.raises(TransactionTimedOutError):
        commit(hasty, [failure])
    assert values_of(options) == []


def wait_until_ended(options):
    time.sleep(TIMEOUT_MS / 1000)  # the writer's own clock must pass the timeout too
    wait_until(lambda: not is_ongoing(options.bootstrap, options.txn_app_id))


def test_external_abort_is_reported(broker, options):
    outcome = write(options, begin(options, options.group_id), rows([b"x"]))
    broker.clock.advance_ms(options.transaction_timeout_ms + 1)  # only the broker's clock advances
    wait_until(lambda: not is_ongoing(options.bootstrap, options.txn_app_id))
    with pytest.raises(TransactionEndedError):
        commit(options, [outcome])
    assert values_of(options) == []


def test_root_cause_is_raised_before_consequent_task_failures(options):
    transaction = begin(options, options.group_id)
    followed = TaskFailure.of(TransactionEndedError("it was aborted"), transaction)
    cause = TaskFailure.of(InvalidRowError("a row is wrong", hint="mend it"), transaction)
    with pytest.raises(InvalidRowError, match="a row is wrong") as caught:
        commit(options, pickle.loads(pickle.dumps([followed, cause])))
    assert caught.value.hint == "mend it"


def test_failed_task_stops_the_others(options):
    transaction = begin(options, options.group_id)
    write(options, transaction, rows([b"x"]))
    failure = run_task(options, transaction, BatchId(0, None), [rows([b"y"], partition=7)], spread_from=1)
    assert isinstance(failure.error(), InvalidRowError)
    assert not is_ongoing(options.bootstrap, options.txn_app_id)


# --- startup errors and cleanup ---------------------------------------------------------------------------------------


def test_timeout_above_the_brokers_limit_is_rejected(options):
    long = changed(options, transaction_timeout_ms=900_001)
    with pytest.raises(ConfigError, match="transactionTimeoutMs 900001") as caught:
        begin(long, long.group_id)
    assert caught.value.kafka_error is ErrorCode.INVALID_TRANSACTION_TIMEOUT


@pytest.mark.sample(1)
def test_missing_topic_is_named_unless_the_broker_creates_it(options):
    new = changed(options, topic=f"{options.topic}-new")
    assert write_batch(new, rows([b"x"]))
    assert values_of(new) == [b"x"]
    with Broker(config={"auto.create.topics.enable": False}) as strict:
        nowhere = changed(options, bootstrap=strict.bootstrap_servers, topic="nowhere")
        with pytest.raises(NotFoundError, match="topic nowhere"):
            begin(nowhere, nowhere.group_id)
        failure = run_task(
            changed(nowhere, topic=None),
            begin(changed(nowhere, topic=None), nowhere.group_id),
            BatchId(0, None),
            [rows([b"x"], topic=pa.array(["nowhere"]))],
            spread_from=0,
        )
    assert "topic nowhere" in str(failure.error())


@pytest.mark.usefixtures("patient_deadlines")
def test_unreachable_broker_is_named(options, monkeypatch):
    hasty = sink_transaction.ClientSettings(deadline_ms=300)
    monkeypatch.setattr(sink_transaction, "CONTACT_SETTINGS", hasty)
    away = changed(options, bootstrap="127.0.0.1:1")
    with pytest.raises(UnavailableError, match=r"127\.0\.0\.1:1: "):
        begin(away, away.group_id)


@pytest.mark.usefixtures("patient_deadlines")
def test_abort_without_a_broker_does_not_raise(options, monkeypatch, caplog):
    transaction = begin(options, options.group_id)
    monkeypatch.setattr(sink_transaction, "CONTACT_SETTINGS", sink_transaction.ClientSettings(deadline_ms=300))
    abort(changed(options, bootstrap="127.0.0.1:1"), transaction)
    assert f"transaction exactlog-sink-{options.txn_app_id} " in caplog.text


def test_retried_and_speculative_attempts_are_rejected():
    check_attempt(attempt_number=0, is_speculative=False)
    with pytest.raises(RetriedTaskError, match=r"attempt 3"):
        check_attempt(attempt_number=2, is_speculative=False)
    with pytest.raises(ConfigError, match=r"spark\.speculation"):
        check_attempt(attempt_number=0, is_speculative=True)


def test_input_error_propagates_and_leaves_no_thread(options):
    def broken():
        yield rows([b"x"])
        raise OSError("the shuffle is gone")

    with pytest.raises(OSError, match="the shuffle is gone"):
        write_rows(options, begin(options, options.group_id), BatchId(0, None), broken(), spread_from=0)
    assert [thread.name for thread in threading.enumerate() if thread.name == "exactlog-client"] == []


def test_task_messages_can_be_pickled(options):
    outcome = write(options, begin(options, options.group_id), rows([b"x"]))
    assert pickle.loads(pickle.dumps(outcome)) == outcome
    assert connect(f"kafka://{options.bootstrap}")  # no connection is held
