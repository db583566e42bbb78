"""The index of aborted transactions: lookups, recovery and rebuilds."""

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.log.aborted_index_format import (
    ABORTED_INDEX_ROW_SIZE,
    AbortedTransaction,
    decode_aborted_transactions,
)
from exactlog.core.log.index_format import TRAILER_SIZE
from exactlog.core.model.errors import DamageError
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.settings import FlushMode
from exactlog.storage.verify.findings import summarise
from exactlog.storage.verify.partition import verify_table
from exactlog.storage.verify.repair import repair
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import DELTA_LOG, DIRECTORY, DataDirectory, remove_checkpoints, replace_file
from tests.support.transactions import TransactionalWriter

SMALL = TopicConfig(segment_bytes=700, index_interval_bytes=200)
FIRST, SECOND = (f"{base:020d}.txnindex" for base in (0, 6))
ROWS = ((1, 0, 2, 1), (2, 1, 5, 6), (3, 7, 8, 9))


def aborted(rows=ROWS):
    return tuple(
        AbortedTransaction(
            producer_id=producer_id, first_offset=first, last_offset=last, last_stable_offset=last_stable_offset
        )
        for producer_id, first, last, last_stable_offset in rows
    )


def write_some(disk):
    """Write aborted transactions to a sealed and an active segment, and leave one transaction open."""
    writer = TransactionalWriter(disk, disk.make())
    for name, *args in (
        ("write", 1, b"a" * 30),
        ("write", 2, b"b" * 30),
        ("abort", 1),
        ("plain", b"c" * 30),
        ("plain", b"d" * 30),
        ("abort", 2),
        ("plain", b"e" * 200),
        ("write", 3, b"f"),
        ("abort", 3),
        ("write", 4, b"g"),
    ):
        writer.in_a_round(getattr(writer, name), *args)
    assert [segment.base_offset for segment in writer.partition.segments] == [0, 6]
    return writer.partition


@pytest.fixture(params=[1, 3, 100], ids=["each version a checkpoint", "some", "none"])
def disk(request):
    with DataDirectory(config=SMALL, checkpoint_interval=request.param) as directory:
        yield directory


def found(partition):
    return partition.committed.aborted_transactions(0, partition.high_watermark)


def rows_of(disk, name):
    return disk.filesystem.read_file(f"{DIRECTORY}/{name}")


def reopen(disk):
    disk.restart()
    return disk.open()


def damage(disk, name, how):
    path = f"{DIRECTORY}/{name}"
    content = bytearray(rows_of(disk, name))
    match how:
        case "removed":
            disk.filesystem.remove(path)
            return
        case "empty":
            content.clear()
        case "cut":
            del content[ABORTED_INDEX_ROW_SIZE - 1 :]
        case "another producer":
            content[9] ^= 1
        case "zeros":
            content[:ABORTED_INDEX_ROW_SIZE] = bytes(ABORTED_INDEX_ROW_SIZE)
    replace_file(disk.filesystem, path, bytes(content))


# --- while the partition is open --------------------------------------------------------------------------------


def test_aborted_transactions_are_found_in_every_segment(disk):
    partition = write_some(disk)

    assert found(partition) == aborted()
    assert partition.committed.aborted_transactions(3, 4) == aborted(ROWS[1:2])
    assert partition.committed.aborted_transactions(6, 7) == ()
    assert partition.committed.aborted_transactions(2, 3) == aborted(ROWS[:2])
    assert partition.committed.aborted_transactions(8, 9) == aborted(ROWS[2:])


def test_abort_marker_is_invisible_until_it_is_committed(disk):
    writer = TransactionalWriter(disk, disk.make())
    writer.in_a_round(writer.write, 1, b"a")

    writer.abort(1)

    assert (found(writer.partition), writer.partition.last_stable_offset) == ((), 0)
    disk.run_round()
    assert (found(writer.partition), writer.partition.last_stable_offset) == (aborted([(1, 0, 1, 2)]), 2)


def test_sealed_segment_keeps_no_rows_in_memory(disk):
    partition = write_some(disk)

    content = rows_of(disk, FIRST)
    assert decode_aborted_transactions(content[:-TRAILER_SIZE]) == aborted(ROWS[:2])
    sealed = partition.segments[0]
    assert (len(sealed.aborted), len(sealed.aborted._memory)) == (2, 0)


def test_active_segment_drops_checkpointed_rows_from_memory():
    filesystem = CountingFilesystem(MemoryFilesystem())
    with DataDirectory(filesystem, config=TopicConfig(segment_bytes=1_000_000), checkpoint_interval=5) as disk:
        writer = TransactionalWriter(disk, disk.make())
        for _ in range(100):
            writer.in_a_round(writer.write, 1, b"a")
            writer.in_a_round(writer.abort, 1)
        (active,) = writer.partition.segments

        expected = aborted((1, first, first + 1, first + 2) for first in range(0, 200, 2))
        assert found(writer.partition) == expected
        assert (len(active.aborted), len(active.aborted._memory) // ABORTED_INDEX_ROW_SIZE <= 10) == (100, True)
        before = reads_of(filesystem)
        assert writer.partition.committed.aborted_transactions(198, 200) == expected[-1:]
        assert reads_of(filesystem) == before


def test_segment_without_aborted_transactions_has_no_index_file(disk):
    writer = TransactionalWriter(disk, disk.make())
    for _ in range(8):
        writer.in_a_round(writer.write, 1, b"a" * 60)
        writer.in_a_round(writer.commit, 1)

    assert len(writer.partition.segments) > 1
    assert [name for name in disk.filesystem.list_names(DIRECTORY) if name.endswith(".txnindex")] == []


@pytest.mark.parametrize("how", ["empty", "cut"])
def test_index_corrupted_at_run_time_is_rebuilt(disk, how):
    partition = write_some(disk)
    damage(disk, FIRST, how)

    assert found(partition) == aborted()


def test_removing_a_segment_removes_its_rows(disk):
    partition = write_some(disk)

    disk.move_log_start(partition, 6)

    assert found(partition) == aborted(ROWS[2:])
    assert found(reopen(disk)) == aborted(ROWS[2:])
    for _ in range(4):
        disk.clock.time_ms += 100_000
        partition.sweep_removed(now_ms=disk.clock.now_ms())
        disk.run_round()
    disk.restart()
    assert not [name for name in disk.filesystem.list_names(DIRECTORY) if name.startswith("0" * 20)]


# --- after a restart ----------------------------------------------------------------------------------------------


def test_recovery_finds_all_aborted_transactions(disk):
    before = write_some(disk)

    after = reopen(disk)

    assert found(after) == aborted()
    assert after.last_stable_offset == before.last_stable_offset == 9
    assert [entry.producer_id for entry in after.open_transactions()] == [4]


def test_full_replay_finds_all_aborted_transactions(disk):
    write_some(disk)
    remove_checkpoints(disk.filesystem)

    assert found(reopen(disk)) == aborted()


@pytest.mark.parametrize("how", ["removed", "empty", "cut", "another producer", "zeros"])
@pytest.mark.parametrize("name", [FIRST, SECOND])
def test_recovery_rebuilds_a_corrupt_aborted_index(how, name, caplog):
    with DataDirectory(config=SMALL, checkpoint_interval=1) as disk:
        write_some(disk)
        before = rows_of(disk, name)
        damage(disk, name, how)

        assert found(reopen(disk)) == aborted()

        assert rows_of(disk, name) == before
        assert "rebuilt" in caplog.text
        caplog.clear()
        assert found(reopen(disk)) == aborted()
        assert caplog.text == ""


def test_recovery_truncates_uncounted_rows():
    with DataDirectory(config=SMALL, checkpoint_interval=1) as disk:
        write_some(disk)
        counted = rows_of(disk, SECOND)
        replace_file(disk.filesystem, f"{DIRECTORY}/{SECOND}", counted + bytes(ABORTED_INDEX_ROW_SIZE))

        assert found(reopen(disk)) == aborted()
        assert rows_of(disk, SECOND) == counted


def test_rebuilt_row_starts_at_the_first_remaining_offset():
    with DataDirectory(config=SMALL, checkpoint_interval=1) as disk:
        writer = TransactionalWriter(disk, disk.make())
        for name, *args in (
            ("write", 1, b"a" * 300),
            ("plain", b"b" * 300),
            ("write", 1, b"c" * 300),
            ("abort", 1),
        ):
            writer.in_a_round(getattr(writer, name), *args)
        base = writer.partition.segments[-1].base_offset
        disk.move_log_start(writer.partition, base)
        assert found(writer.partition) == aborted([(1, 0, 3, 4)])
        for _ in range(4):
            disk.clock.time_ms += 100_000
            writer.partition.sweep_removed(now_ms=disk.clock.now_ms())
            disk.run_round()
        disk.filesystem.remove(f"{DIRECTORY}/{base:020d}.txnindex")

        assert found(reopen(disk)) == aborted([(1, 2, 3, 4)])


def test_corrupt_marker_fails_recovery():
    with DataDirectory(config=SMALL, checkpoint_interval=100) as disk:
        write_some(disk)
        path = f"{DIRECTORY}/{0:020d}.log"
        content = bytearray(disk.filesystem.read_file(path))
        content[-1] ^= 1
        replace_file(disk.filesystem, path, bytes(content))

        with pytest.raises(DamageError):
            reopen(disk)


@pytest.mark.parametrize("flush_mode", FlushMode)
def test_checkpointed_rows_survive_a_power_cut(flush_mode, caplog):
    filesystem = FailingFilesystem()
    with DataDirectory(filesystem, config=SMALL, checkpoint_interval=1, flush_mode=flush_mode) as disk:
        partition = disk.make()
        writer = TransactionalWriter(disk, partition)
        for _ in range(6):
            writer.in_a_round(writer.write, 1, b"a" * 60)
            writer.in_a_round(writer.abort, 1)
            disk.publish(partition)
        expected = found(partition)
        left = filesystem.after_power_cut()

    with DataDirectory(left, config=SMALL, checkpoint_interval=1, flush_mode=flush_mode, leader_epoch=9) as disk:
        assert found(disk.open()) == expected
        assert "rebuilt the index of aborted transactions" not in caplog.text


# --- repair ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", [FIRST, SECOND])
def test_repair_rebuilds_a_corrupt_aborted_index(name):
    with DataDirectory(config=SMALL, checkpoint_interval=1) as disk:
        write_some(disk)
        before = rows_of(disk, name)
        damage(disk, name, "another producer")

        report = repair(disk.filesystem, summarise((verify_table(disk.filesystem, DIRECTORY),)), dry_run=False)

        (table,) = report.tables
        segment = name.replace(".txnindex", ".log")
        assert [(str(step.kind), step.file) for step in table.steps] == [("rebuild-aborted-index", segment)]
        assert (table.remaining, report.damage) == ((), 0)
        assert rows_of(disk, name) == before


def test_checkpoint_counts_aborted_rows_and_lists_open_transactions():
    with DataDirectory(config=SMALL, checkpoint_interval=1) as disk:
        write_some(disk)
        document = disk.filesystem.read_file(f"{DELTA_LOG}/{10:020d}.checkpoint.json")

        assert b'"aborted_entries":2' in document
        assert b'"open_transactions":[{"producer_id":4,"producer_epoch":0,"first_offset":9}]' in document


def test_long_transaction_lookup_batches_its_row_reads():
    """An open transaction holds back the last stable offset, so the search runs until that transaction's row."""
    config = TopicConfig(segment_bytes=100_000)
    filesystem = CountingFilesystem(MemoryFilesystem())
    with DataDirectory(filesystem, config=config, checkpoint_interval=1000) as disk:
        writer = TransactionalWriter(disk, disk.make())
        writer.write(1, b"long")
        for _ in range(300):
            writer.write(2, b"short")
            writer.abort(2)
        writer.abort(1)
        writer.write(3, b"fills the segment" * 2000)
        writer.write(3, b"fills the segment" * 2000)
        disk.run_round()
        sealed = writer.partition.segments[0]
        assert (len(sealed.aborted), len(sealed.aborted._memory)) == (301, 0)
        before = reads_of(filesystem)

        assert len(writer.partition.committed.aborted_transactions(0, 602)) == 301

        assert reads_of(filesystem) - before <= 12


def reads_of(filesystem):
    return sum(operation.name == "read_at" for operation in filesystem.operations)
