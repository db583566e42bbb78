"""Registration, queueing and rejection of transactional writes."""

import pytest

from exactlog.broker.coordinator.transaction_writes import TransactionWrites, Writer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.testing.faults import armed

NONE = ErrorCode.NONE


class FakePartition:
    """A partition whose open transactions the test sets."""

    def __init__(self, index):
        self.topic_partition = TopicPartition("t", index)
        self.open = set()

    def has_open_transaction(self, producer_id, producer_epoch):
        return (producer_id, producer_epoch) in self.open


class FakeCoordinator:
    """A coordinator that responds when the test says so."""

    def __init__(self):
        self.asked = []
        self.waiting = []
        self.orphans = []
        self.ending = set()

    def add_for_write(self, writer, partitions, then):
        self.asked.append((writer, partitions, then))

    def is_ending(self, transactional_id):
        return transactional_id in self.ending

    def abort_orphans(self, held, then):
        self.orphans.append([(partition.topic_partition, producer_id) for partition, producer_id in held])
        self.is_over = lambda: [then(each) for each in held]

    def respond(self, error=NONE):
        self.asked.pop(0)[2](error, self.waiting.append)

    def commit(self, error=NONE):
        self.waiting.pop(0)(error)


class LoggedWrite:
    """A write that logs its callbacks. Appending it opens the transaction in its partition."""

    def __init__(self, log, name, partition, writer):
        self.log, self.name, self.partition, self.writer = log, name, partition, writer

    def append(self):
        self.log.append(f"{self.name} goes")
        self.partition.open.add((self.writer.producer_id, self.writer.producer_epoch))

    def on_joined(self, error):
        self.log.append(f"{self.name} joined {error.name}")

    def reject(self, error):
        self.log.append(f"{self.name} refused {error.name}")


class World:
    """The object under test, two partitions, and the event log."""

    def __init__(self):
        self.coordinator = FakeCoordinator()
        self.writes = TransactionWrites(self.coordinator)
        self.partitions = [FakePartition(0), FakePartition(1)]
        self.log = []

    def write(self, *names_and_partitions, producer_id=7, epoch=0, may_add=True):
        writer = Writer(
            transactional_id="mine",
            producer_id=ProducerId(producer_id),
            producer_epoch=ProducerEpoch(epoch),
            may_add=may_add,
        )
        self.writes.write(
            writer,
            [LoggedWrite(self.log, name, self.partitions[index], writer) for name, index in names_and_partitions],
        )


@pytest.fixture
def world():
    return World()


def test_partitions_of_one_request_are_added_in_one_call(world):
    world.write(("a", 0), ("b", 1))

    ((writer, partitions, _),) = world.coordinator.asked
    assert (writer.transactional_id, partitions) == ("mine", (TopicPartition("t", 0), TopicPartition("t", 1)))
    assert world.log == []

    world.coordinator.respond()
    assert world.log == ["a goes", "b goes"]

    world.coordinator.commit()
    assert world.log[2:] == ["a joined NONE", "b joined NONE"]


def test_write_to_an_open_transaction_skips_the_coordinator(world):
    world.write(("a", 0))
    world.coordinator.respond()
    world.coordinator.commit()

    world.write(("b", 0))

    assert world.log == ["a goes", "a joined NONE", "b goes", "b joined NONE"]
    assert world.coordinator.asked == []


def test_write_before_the_registration_commits_waits_for_it(world):
    world.write(("a", 0))
    world.coordinator.respond()
    world.write(("b", 0))
    assert world.log == ["a goes", "b goes"]

    world.coordinator.commit(ErrorCode.NOT_COORDINATOR)

    assert world.log[2:] == ["a joined NOT_COORDINATOR", "b joined NOT_COORDINATOR"]


def test_later_writes_queue_after_one_that_waits_for_the_coordinator(world):
    world.write(("a", 0))
    world.write(("b", 0))
    world.write(("c", 0), ("d", 1))
    world.write(("e", 0), producer_id=8)
    assert [partitions for _, partitions, _ in world.coordinator.asked] == [
        (TopicPartition("t", 0),),
        (TopicPartition("t", 1),),
        (TopicPartition("t", 0),),
    ]

    world.coordinator.respond()

    assert world.log == ["a goes", "b goes", "c goes"]
    world.coordinator.commit()
    assert world.log[3:] == ["a joined NONE", "b joined NONE", "c joined NONE"]


def test_write_queued_after_a_rejection_makes_its_own_request(world):
    world.write(("a", 0))
    world.write(("b", 0))
    world.write(("c", 0))

    world.coordinator.respond(ErrorCode.CONCURRENT_TRANSACTIONS)
    assert world.log == ["a refused CONCURRENT_TRANSACTIONS"]
    assert len(world.coordinator.asked) == 1

    world.coordinator.respond()
    assert world.log[1:] == ["b goes", "c goes"]


@pytest.mark.parametrize("may_add", [True, False])
def test_write_to_an_ending_transaction_is_rejected_unless_its_epoch_identifies_it(world, may_add):
    world.partitions[0].open.add((7, 0))
    world.coordinator.ending.add("mine")

    world.write(("joins", 0), ("asks", 1), may_add=may_add)
    world.write(("queues", 1), may_add=may_add)
    assert [partitions for _, partitions, _ in world.coordinator.asked] == [(TopicPartition("t", 1),)]
    world.coordinator.respond()

    assert world.log == (
        ["joins goes", "joins joined NONE", "asks goes", "queues goes"]
        if may_add
        else ["joins refused CONCURRENT_TRANSACTIONS", "queues refused CONCURRENT_TRANSACTIONS", "asks goes"]
    )


def test_new_epoch_is_a_new_transaction(world):
    world.write(("a", 0))
    world.coordinator.respond()

    world.write(("b", 0), epoch=1)

    assert len(world.coordinator.asked) == 1


def test_data_whose_registration_fails_is_an_orphan(world):
    world.write(("a", 0), ("b", 1))
    world.coordinator.respond()

    world.coordinator.commit(ErrorCode.NOT_COORDINATOR)

    assert world.coordinator.orphans == [[(TopicPartition("t", 0), 7), (TopicPartition("t", 1), 7)]]
    assert world.log[2:] == ["a joined NOT_COORDINATOR", "b joined NOT_COORDINATOR"]


def test_producer_is_blocked_while_its_orphan_is_aborted(world):
    world.write(("a", 0))
    world.coordinator.respond()
    world.coordinator.commit(ErrorCode.NOT_COORDINATOR)

    world.write(("a again", 0))
    world.write(("next", 0), epoch=1)
    world.write(("elsewhere", 1))
    world.write(("another's", 0), producer_id=8)
    assert world.log[2:] == ["a again refused NOT_COORDINATOR", "next refused NOT_COORDINATOR"]
    assert len(world.coordinator.asked) == 2

    world.coordinator.is_over()
    world.write(("next", 0), epoch=1)
    assert len(world.coordinator.asked) == 3


def test_blocked_producer_is_rejected_although_its_transaction_is_open(world):
    world.partitions[0].open.add((7, 0))
    world.writes.block_producers([(world.partitions[0], ProducerId(7))])

    world.write(("resent", 0))
    world.write(("elsewhere", 1))
    assert world.log == ["resent refused NOT_COORDINATOR"]
    assert world.coordinator.orphans == [[(TopicPartition("t", 0), 7)]]

    world.coordinator.is_over()
    world.write(("resent", 0))
    assert world.log[1:] == ["resent goes", "resent joined NONE"]


@pytest.mark.parametrize("broken", ["append", "on_joined"])
def test_failing_write_does_not_affect_others(world, monkeypatch, broken):
    def fail(*_):
        raise ValueError("broken")

    world.write(("a", 0), ("b", 1))
    ((_, _, then),) = world.coordinator.asked
    asked = then.__self__.writes
    monkeypatch.setattr(asked[0], broken, fail, raising=False)

    world.coordinator.respond()
    world.coordinator.commit()

    assert "b goes" in world.log
    assert "b joined NONE" in world.log


def test_fault_before_the_append_rejects_the_write_and_resumes_the_queue(world):
    world.write(("a", 0))
    world.write(("b", 0))

    with armed("txn.add.before_data", OSError("ordered")):
        world.coordinator.respond()
    assert world.log == ["a refused KAFKA_STORAGE_ERROR"]

    world.coordinator.respond()
    assert world.log[1:] == ["b goes"]


def test_fault_after_the_append_changes_nothing(world):
    world.write(("a", 0))
    world.write(("b", 0))

    with armed("txn.add.after_data", OSError("ordered")):
        world.coordinator.respond()

    assert world.log == ["a goes", "b goes"]
