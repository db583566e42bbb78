"""Every reader that remembers a position, against every change of the log, followed by growth past that position.

The result is the right data, or an error that stays until the user accepts the loss. All readers share one broker in
each case, because its restarts take most of the time.
"""

from contextlib import closing

import pytest

from exactlog.errors import DataLossError, LogChangedError
from tests.contract.positions.logs import ChangingLog
from tests.contract.positions.readers import READERS

WRITERS = ("sink", "receipts")
JOURNALS = ("journal-store", "journal-reads", "journal-export", "subscription", "sql-projection", "topic-projection")


class Scene:
    def __init__(self, log):
        self.log = log
        self.readers = {name: make(log, name) for name, make in READERS.items()}
        self.topics = [reader.topic for reader in self.readers.values()]
        log.create(self.topics)

    def write(self, *values, deleting=None):
        records = {reader.topic: list(map(reader.record, values)) for reader in self.readers.values()}
        for reader in self.readers.values() if deleting else ():
            records[reader.topic] += reader.tombstones(deleting)
        self.log.transact(records)

    def expect(self, outcome, *, accepted=None, others=None):
        """Resume all readers, and compare their outcomes.

        Args:
            outcome: the values that a reader has now read, or the kind of its error.
            accepted: the values that a reader must add after the user has accepted that error.
            others: the readers that have another outcome. A writer has none unless it is named here.
        """
        expected = dict.fromkeys(self.readers, outcome) | dict.fromkeys(WRITERS) | (others or {})
        assert {name: reader.attempt() for name, reader in self.readers.items()} == expected
        failed = {name: self.readers[name] for name, found in expected.items() if isinstance(found, type)}
        assert {name: reader.attempt() for name, reader in failed.items()} == {name: expected[name] for name in failed}
        for name, reader in failed.items():
            values = reader.resume(accepts_loss=True)
            assert name in WRITERS or values[-len(accepted) :] == accepted, name
            assert reader.attempt() == values, name


@pytest.fixture
def empty(tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        yield Scene(log)


@pytest.fixture
def scene(empty):
    empty.write("v1", "v2")
    empty.expect(["v1", "v2"])
    return empty


def test_trim_of_read_records_markers_and_aborted_records_is_no_loss(scene):
    scene.log.abort(scene.topics)
    scene.log.trim(scene.topics)
    scene.log.broker.restart()
    scene.write("v3", "v4")

    scene.expect(["v1", "v2", "v3", "v4"])


@pytest.mark.slow
def test_trim_of_unread_records_is_reported(scene):
    scene.write("v3")
    scene.log.trim(scene.topics)
    scene.write("v4", "v5")

    scene.expect(DataLossError, accepted=["v4", "v5"])


def test_trim_is_reported_to_a_reader_that_has_read_nothing_yet(empty):
    empty.expect([])
    empty.write("v1")
    empty.log.trim(empty.topics)
    empty.write("v2", "v3")

    empty.expect(DataLossError, accepted=["v2", "v3"])


@pytest.mark.slow
def test_compaction_is_a_loss_only_for_journals(scene):
    scene.write("v3", deleting="v1")
    scene.log.compact(scene.topics, removes_tombstones=False)
    scene.write("v4")

    others = dict.fromkeys(JOURNALS, DataLossError) | {"upsert": ["v2", "v3", "v4"]}
    scene.expect(["v1", "v2", "v3", "v4"], accepted=["v4"], others=others)


def test_removal_of_an_unread_tombstone_is_reported(scene):
    scene.write("v3", deleting="v1")
    scene.log.compact(scene.topics, removes_tombstones=True)
    scene.write("v4")

    scene.expect(DataLossError, accepted=["v4"], others={"wal": ["v1", "v2", "v3", "v4"]})


@pytest.mark.slow
def test_removal_of_a_tombstone_that_was_read_is_no_loss(scene):
    scene.write("v3", deleting="v1")
    scene.expect(["v1", "v2", "v3"], others={"upsert": ["v2", "v3"]})
    scene.log.compact(scene.topics, removes_tombstones=True)
    scene.write("v4")

    # Compaction also covered later offsets, and a journal cannot tell what they held.
    others = dict.fromkeys(JOURNALS, DataLossError) | {"upsert": ["v2", "v3", "v4"]}
    scene.expect(["v1", "v2", "v3", "v4"], accepted=["v4"], others=others)


def test_recreated_topic_is_reported(scene):
    new = [f"w{number}" for number in range(3, 12)]
    scene.log.recreate(scene.topics)
    scene.write(*new)

    # A group's offsets are deleted with their topic, so a processor without a database starts at the oldest record.
    others = dict.fromkeys(WRITERS, LogChangedError) | {"processor": ["v1", "v2", *new]}
    scene.expect(LogChangedError, accepted=new, others=others)


@pytest.mark.parametrize("how", ["back_up", pytest.param("copy", marks=pytest.mark.slow)])
def test_restore_that_loses_read_records_is_reported(scene, how):
    new = [f"w{number}" for number in range(3, 12)]
    restore = getattr(scene.log, how)()
    scene.write("v3")
    scene.expect(["v1", "v2", "v3"])
    restore()
    scene.write(*new)

    # A region's snapshots, the receipts, a group's offsets and one projection are in the log, and were rolled back.
    rolled_back = {name: ["v1", "v2", *new] for name in ("wal", "topic-projection", "processor")}
    scene.expect(LogChangedError, accepted=new, others=rolled_back | {"sink": LogChangedError})


@pytest.mark.slow
@pytest.mark.parametrize("how", ["back_up", "copy"])
def test_restore_that_loses_only_unread_records_is_no_loss(scene, how):
    restore = getattr(scene.log, how)()
    scene.write("v3")
    restore()
    scene.write("w3", "w4")

    scene.expect(["v1", "v2", "w3", "w4"])
