"""A broker is killed with SIGKILL between the steps of transactions. After a restart, each transaction is atomic.

In each transaction, a producer writes one value to two partitions and commits one offset of a group. It aborts every
third transaction and commits the others. An acknowledged outcome is final. An unacknowledged transaction may have
committed or not, but never in part.
"""

import pytest

from demo.served_broker import ServedBroker
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from exactlog.core.record.batch_format import iter_headers
from exactlog.testing.faults import points
from tests.support.isolated_reader import COMMITTED, seen_in, values
from tests.support.raw_client import ConnectionClosed, RawClient, Topic
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, sent_until_taken
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

GROUP = "readers"
PARTITIONS = 2
TRANSACTIONS_MAX = 2_000
"""The commit journal publishes versions on a timer, so twenty versions take many transactions."""
NONE = ErrorCode.NONE

FILES, JOURNAL, ANY = "files", "journal", "any"
"""Some fault points exist in only one engine."""

STEPS = [point.name for point in points() if point.name.startswith("txn.")]
STORAGE_STEPS = [
    ("storage.round.after_segment_write", 14, ANY),
    ("storage.round.after_segment_write", 15, ANY),
    ("storage.round.after_segment_sync", 16, FILES),
    ("storage.publish.before_link", 17, ANY),
    ("storage.publish.after_link", 18, ANY),
    ("storage.publish.after_link", 19, ANY),
    ("storage.publish.after_link", 20, ANY),
    ("storage.publish.after_directory_sync", 21, FILES),
    ("storage.journal.before_write", 14, JOURNAL),
    ("storage.journal.after_write", 15, JOURNAL),
    ("storage.journal.after_sync", 16, JOURNAL),
]
DEATHS = [(name, at, ANY) for name in STEPS for at in (1, 4)] + STORAGE_STEPS


class Life:
    """A producer's transactions during one run of the broker.

    Attributes:
        told: the acknowledged outcome of each transaction, by number.
        begun: the number of transactions that were started. The last one may be incomplete.
    """

    def __init__(self):
        self.told = {}
        self.begun = 0

    def go_on(self, raw, topic, transaction_version):
        """Run transactions until the broker dies."""
        try:
            producer = TransactionalProducer(raw, "mover")
            wait_until(lambda: producer.init() is not ErrorCode.CONCURRENT_TRANSACTIONS)
            for number in range(TRANSACTIONS_MAX):
                self.begun = number + 1
                self._transact(producer, topic, number, transaction_version)
        except ConnectionClosed, OSError:
            return
        raise AssertionError("the broker never reached its fault point")

    def _transact(self, producer, topic, number, transaction_version):
        outcome = COMMIT if number % 3 else ABORT
        writes = [(topic, index, b"%d" % number) for index in range(PARTITIONS)]
        if transaction_version == 2:
            assert sent_until_taken(producer.raw, producer.request(*writes)) == [NONE] * PARTITIONS
            assert producer.commit_offsets(GROUP, topic, number + 1) is NONE
            assert producer.end(outcome) is NONE
        else:
            while (errors := producer.add(*[(topic, index) for index in range(PARTITIONS)])) != [NONE] * PARTITIONS:
                assert errors == [ErrorCode.CONCURRENT_TRANSACTIONS] * PARTITIONS
            assert producer.produce(*writes, version=11) == [NONE] * PARTITIONS
            assert producer.add_offsets(GROUP) is NONE
            assert producer.commit_offsets(GROUP, topic, number + 1, version=3) is NONE
            assert producer.end(outcome, version=3) is NONE
        self.told[number] = outcome


def seen(raw, topic, partition):
    """Return the values that a read_committed consumer sees in a partition, which must have no open transaction."""
    found, offset, end = [], 0, 1
    while offset < end:
        data = raw.fetch(topic, offset, partition=partition, isolation_level=COMMITTED)
        assert data.error_code == 0
        assert data.last_stable_offset == data.high_watermark
        found += values(seen_in(data, offset))
        offset = [header for _, header in iter_headers(data.records)][-1].next_offset
        end = data.last_stable_offset
    return [int(value) for value in found]


def committed_offset(raw, topic):
    asked = OffsetFetchRequestTopic(name=topic.name, partition_indexes=(0,))
    response = raw.ask(OffsetFetchRequest(group_id=GROUP, topics=(asked,), require_stable=True), 7)
    assert response.error_code == 0
    (part,) = response.topics[0].partitions
    assert part.error_code == 0
    return part.committed_offset


@pytest.mark.sample(2)
@pytest.mark.quick
@pytest.mark.slow
@pytest.mark.parametrize("transaction_version", [1, 2])
@pytest.mark.parametrize(("step", "at", "engine"), DEATHS)
def test_transactions_are_atomic_after_a_sigkill(tmp_path, step, at, engine, transaction_version):
    broker = ServedBroker(
        tmp_path / "data",
        log=tmp_path / "broker.log",
        options=() if engine == ANY else ("--set", f"commit.engine={engine}"),
    )
    life = Life()
    try:
        broker.start(kill_at=f"{step}:{at}" if step.startswith("txn.") else None)
        with RawClient(broker.port) as raw:
            topic = raw.create_topic("moved", partitions=PARTITIONS)
            if not step.startswith("txn."):  # the first run creates the topics, and the second is killed
                broker.kill()
        if not step.startswith("txn."):
            broker.start(kill_at=f"{step}:{at}")
        with RawClient(broker.port) as raw:
            life.go_on(raw, topic, transaction_version)
        broker.wait_killed()
        broker.kill()
        broker.start()
        with RawClient(broker.port) as raw:
            check(raw, Topic("moved", topic.topic_id), life)
    finally:
        broker.stop()


def check(raw, topic, life):
    """Let a new producer end the open transaction, then check that all partitions and the group agree on outcomes."""
    producer = TransactionalProducer(raw, "mover")
    while (error := producer.init()) is not NONE:
        assert error in {ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
    last = life.begun + 1_000
    assert producer.produce(*[(topic, index, b"%d" % last) for index in range(PARTITIONS)]) == [NONE] * PARTITIONS
    assert producer.end(COMMIT) is NONE
    assert sent_until_taken(raw, producer.request((topic, 0, b"0"))) == [NONE]  # is appended after the markers
    assert producer.end(ABORT) is NONE
    wait_until(lambda: producer.init() is NONE)

    found = [seen(raw, topic, index) for index in range(PARTITIONS)]

    assert found[0] == found[1]
    committed = found[0]
    assert committed[-1] == last
    assert committed == sorted(set(committed))
    for number, outcome in life.told.items():
        assert (number in committed) == (outcome is COMMIT)
    assert set(committed[:-1]) <= set(life.told) | {life.begun - 1}
    assert committed_offset(raw, topic) == max([number + 1 for number in committed[:-1]], default=-1)
