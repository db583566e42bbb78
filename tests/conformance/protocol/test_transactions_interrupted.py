"""If an internal error interrupts the end of a transaction, all its partitions still get the acknowledged outcome."""

import pytest

from exactlog.core.model.error_code import NO_ERROR
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.testing.faults import armed
from tests.support.faulty_broker import FaultyBroker
from tests.support.isolated_reader import COMMITTED, read_on, values
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, describe
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

WAYS = {"journal": {"commit.engine": "journal"}, "files": {"commit.engine": "files"}, "none": {"flush.mode": "none"}}


class Scene:
    """Two open transactions on one coordinator shard: `mine` in partitions 0 and 1, and `other` in partition 2."""

    def __init__(self, faulty):
        self.faulty, self.raw = faulty, faulty.connect()
        self.topic = topic = self.raw.create_topic("topic", partitions=4)
        self.mine, self.other = (TransactionalProducer(self.raw, name) for name in ("mine", "other"))
        assert (self.mine.init(), self.other.init()) == (NO_ERROR, NO_ERROR)
        assert self.mine.produce((topic, 0, b"mine"), (topic, 1, b"mine")) == [NO_ERROR, NO_ERROR]
        assert self.other.produce((topic, 2, b"other")) == [NO_ERROR]

    def check(self, told, partitions=(0, 1)):
        """Check that all partitions have the same outcome. A transaction that is still open is aborted first."""
        raw = self.mine.raw = self.faulty.connect()
        wait_until(lambda: describe(raw, "mine").transaction_state)
        if describe(raw, "mine").transaction_state == "Ongoing":
            assert self.mine.end(ABORT) is NO_ERROR

        def is_complete():
            self.faulty.broker.clock.advance_ms(100)
            return describe(raw, "mine").transaction_state.startswith("Complete")

        wait_until(is_complete)
        is_committed = describe(raw, "mine").transaction_state == "CompleteCommit"
        assert is_committed or told != NO_ERROR
        for partition in partitions:
            fetched = raw.fetch(self.topic, 0, partition=partition, isolation_level=COMMITTED)
            assert fetched.last_stable_offset == fetched.high_watermark
            assert values(read_on(raw, self.topic, partition=partition)) == [b"mine"] * is_committed


@pytest.fixture(params=WAYS)
def scene(request):
    with FaultyBroker({**WAYS[request.param], "transaction.state.log.num.partitions": 1}) as faulty:
        yield Scene(faulty)


@pytest.mark.parametrize("at", [1, 2])
def test_outcome_is_atomic_if_one_of_two_ends_in_a_group_commit_raises(scene, at):
    with armed("txn.end.before_prepare", RuntimeError("broken"), at=at):
        scene.raw.send_all((scene.mine.end_request(), 5), (scene.other.end_request(), 5))
        told, _ = scene.raw.receive().error_code, scene.raw.receive()

    scene.check(told)


@pytest.mark.parametrize("broken", [("topic", 0), ("topic", 1), (TRANSACTION_STATE, 0)])
def test_outcome_is_atomic_if_a_partition_raises_during_the_group_commit(scene, monkeypatch, broken):
    take_write = PartitionLog.take_write

    def take_or_break(partition, *, now_ms):
        if partition.topic_partition == broken and partition.failure is None:
            raise RuntimeError("broken")
        return take_write(partition, now_ms=now_ms)

    with monkeypatch.context() as patch:
        patch.setattr(PartitionLog, "take_write", take_or_break)
        told = scene.mine.end(COMMIT)
    scene.faulty.broker.restart()

    scene.check(told)


@pytest.mark.parametrize("point", ["txn.marker.before", "txn.marker.after_some"])
def test_outcome_is_atomic_if_the_shard_reloads_while_markers_await_a_retry(scene, point):
    with armed(point, RuntimeError("broken")) as order:
        told = scene.mine.end(COMMIT)
        wait_until(lambda: order.has_fired)
    with armed("txn.end.before_prepare", RuntimeError("broken")):
        scene.other.end(COMMIT)

    scene.check(told)


def test_abort_retried_after_a_failed_write_includes_a_partition_added_since(scene):
    with scene.faulty.files.fail("write_at", path_pattern=f"*{TRANSACTION_STATE}*.log"):
        told = scene.mine.end(ABORT)
    assert scene.mine.produce((scene.topic, 3, b"mine")) == [NO_ERROR]
    scene.mine.init()

    scene.check(told, partitions=(0, 1, 3))
