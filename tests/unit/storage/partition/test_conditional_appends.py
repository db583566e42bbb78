"""Conditional appends: expected versions, client txn_ids and origin sequences, and their persistence."""

import itertools

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import Committed, Conflicted, PayloadDiffers, Superseded
from exactlog.core.deltalog.commit_format import decode_commit
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import ORIGINS_PER_PARTITION_MAX, TXN_ID_LENGTH_MAX
from exactlog.storage.engines.port import WriteFailed
from exactlog.storage.partition.partition_log import AppendRejected
from exactlog.storage.settings import FlushMode
from tests.support.partitions import DELTA_LOG, DataDirectory, batch_of, sequenced, state_of, values_of

REJECTED = WriteFailed("the disk is full", 0)


@pytest.fixture(params=FlushMode)
def disk(request):
    with DataDirectory(flush_mode=request.param, config=TopicConfig(segment_bytes=400)) as disk:
        yield disk


@pytest.fixture
def partition(disk):
    return disk.make()


def commit_of(disk, version):
    path = f"{DELTA_LOG}/{version:020d}.json"
    return decode_commit(disk.filesystem.read_file(path), path_hint=path).commit


def reject_round(disk):
    round_ = disk.take_round()
    disk.complete_round(round_, [REJECTED] * len(round_))


# --- expected versions -------------------------------------------------------------------------------------------


def test_expected_version_succeeds_once_and_then_conflicts(disk, partition):
    assert disk.commit_conditionally(partition, batch_of(b"a"), expected_version=0) == Committed(1, 0, 0)
    assert disk.commit_conditionally(partition, batch_of(b"b"), expected_version=0) == Conflicted(0, 1)
    assert disk.commit_conditionally(partition, batch_of(b"b", b"c"), expected_version=1) == Committed(2, 1, 2)
    assert values_of(partition) == [b"a", b"b", b"c"]


def test_loser_of_a_version_conflict_can_retry_with_the_reported_version(disk, partition):
    winner = disk.append_conditional(partition, batch_of(b"a"), expected_version=0)
    loser = disk.append_conditional(partition, batch_of(b"b"), expected_version=0)
    assert loser.outcome == Conflicted(0, 1)
    again = disk.append_conditional(partition, batch_of(b"b"), expected_version=1)
    assert [ask.told for ask in (winner, loser, again)] == [None, None, None], "no result before publication"
    disk.run_round()

    assert [ask.told for ask in (winner, loser, again)] == [ErrorCode.NONE] * 3
    assert (winner.outcome, again.outcome) == (Committed(1, 0, 0), Committed(2, 1, 1))
    assert partition.table.version == 2


def test_pending_plain_appends_conflict_with_an_expected_version_and_are_closed(disk, partition):
    disk.append(partition, batch_of(b"blind"))
    assert disk.append_conditional(partition, batch_of(b"a"), expected_version=0).outcome == Conflicted(0, 1)
    disk.append(partition, batch_of(b"blind too"))
    disk.run_round()

    assert commit_of(disk, 1).end_offset == 1
    assert disk.commit_conditionally(partition, batch_of(b"a"), expected_version=2) == Committed(3, 2, 2)


def test_committed_unpublished_data_conflicts_with_an_expected_version(disk, partition):
    disk.commit(partition, batch_of(b"blind"))

    assert disk.commit_conditionally(partition, batch_of(b"a"), expected_version=0) == Conflicted(0, 1)
    assert disk.commit_conditionally(partition, batch_of(b"a"), expected_version=1) == Committed(2, 1, 1)


def test_future_expected_version_conflicts(disk, partition):
    assert disk.commit_conditionally(partition, batch_of(b"a"), expected_version=7) == Conflicted(7, 0)


def test_failed_append_uses_neither_its_version_nor_its_txn_id(disk, partition):
    rejected = disk.append_conditional(partition, batch_of(b"a"), expected_version=0, txn_id="t")
    conflicting = disk.append_conditional(partition, batch_of(b"b"), expected_version=0)
    reject_round(disk)
    assert rejected.error is conflicting.error is ErrorCode.KAFKA_STORAGE_ERROR

    assert disk.commit_conditionally(partition, batch_of(b"c"), expected_version=0, txn_id="t") == Committed(1, 0, 0)


def test_failed_append_keeps_earlier_committed_plain_appends():
    with DataDirectory(flush_mode=FlushMode.NONE) as disk:
        partition = disk.make()
        disk.commit(partition, batch_of(b"blind"))
        rejected = disk.append_conditional(partition, batch_of(b"a"), txn_id="t")
        reject_round(disk)
        assert rejected.error is ErrorCode.KAFKA_STORAGE_ERROR
        disk.commit(partition, batch_of(b"blind too"))
        disk.publish(partition)

        assert values_of(partition) == [b"blind", b"blind too"]
        assert partition.table.txn_ids == {}
        before = state_of(partition)
        disk.restart()
        assert state_of(disk.open()) == before


# --- txn_ids -----------------------------------------------------------------------------------------------------


def test_repeated_txn_id_returns_the_first_result_and_appends_nothing(disk, partition):
    first = disk.commit_conditionally(partition, batch_of(b"a"), txn_id="order-7")
    disk.commit_conditionally(partition, batch_of(b"b"), txn_id="order-8")

    assert disk.commit_conditionally(partition, batch_of(b"a"), txn_id="order-7") == first
    assert disk.commit_conditionally(partition, batch_of(b"a"), txn_id="order-7", expected_version=0) == first
    assert values_of(partition) == [b"a", b"b"]


def test_retry_waits_until_the_first_attempt_is_published(disk, partition):
    first = disk.append_conditional(partition, batch_of(b"a"), txn_id="t")
    again = disk.append_conditional(partition, batch_of(b"a"), txn_id="t")
    assert again.told is None
    disk.run_round()

    assert first.outcome == again.outcome == Committed(1, 0, 0)
    assert values_of(partition) == [b"a"]


def test_reused_txn_id_with_another_payload_is_rejected_with_the_version(disk, partition):
    disk.commit_conditionally(partition, batch_of(b"a"), txn_id="t", payload_crc="00000001")

    differs = disk.commit_conditionally(partition, batch_of(b"b"), txn_id="t", payload_crc="00000002")

    assert isinstance(differs, PayloadDiffers)
    assert differs.version == 1
    assert "'t'" in differs.message


def test_txn_ids_survive_a_restart_with_and_without_a_checkpoint(disk, partition):
    outcomes = [disk.commit_conditionally(partition, batch_of(b"%d" % n), txn_id=f"t{n}") for n in range(13)]
    disk.restart()
    partition = disk.open()

    assert [disk.commit_conditionally(partition, batch_of(b"%d" % n), txn_id=f"t{n}") for n in range(13)] == outcomes
    assert partition.high_watermark == 13


def test_append_with_an_id_gets_its_own_add_operation_between_the_nodes_adds(disk, partition):
    disk.append(partition, batch_of(b"blind"))
    disk.append(partition, batch_of(b"blind"))
    disk.append_conditional(partition, batch_of(b"a", b"b"), txn_id="t1", payload_crc="00000001")
    disk.append_conditional(partition, batch_of(b"c"), origin_id=9, origin_seq=5, payload_crc="00000002")
    disk.append(partition, batch_of(b"blind"))
    disk.run_round()

    operations = [op for version in range(1, partition.table.version + 1) for op in commit_of(disk, version).operations]
    found = [(op.origin_id, op.origin_seq, op.offset_start, op.offset_end, op.txn_id or None) for op in operations]
    assert [row[:4] for row in found] == [(1, 1, 0, 1), (1, 2, 2, 3), (9, 5, 4, 4), (1, 3, 5, 5)]
    assert operations[1].txn_id == "t1"
    assert [op.payload_crc for op in operations[1:3]] == ["00000001", "00000002"]
    ends = [(op.segment, op.position, op.position + op.size) for op in operations]
    for (segment, _, end), (following, position, _) in itertools.pairwise(ends):
        assert position == (end if segment == following else 0)


@pytest.mark.parametrize("txn_id", ["", "x" * (TXN_ID_LENGTH_MAX + 1)])
def test_empty_or_overlong_txn_id_is_rejected(disk, partition, txn_id):
    outcome = disk.append_conditional(partition, batch_of(b"a"), txn_id=txn_id).outcome

    assert outcome.error_code is ErrorCode.INVALID_REQUEST


# --- origins -----------------------------------------------------------------------------------------------------


def test_repeated_origin_sequence_is_not_appended_twice(disk, partition):
    first = disk.commit_conditionally(partition, batch_of(b"a"), origin_id=9, origin_seq=5)
    assert disk.commit_conditionally(partition, batch_of(b"a"), origin_id=9, origin_seq=5) == first
    second = disk.commit_conditionally(partition, batch_of(b"b"), origin_id=9)
    assert commit_of(disk, second.version).operations[-1].origin_seq == 6
    assert disk.commit_conditionally(partition, batch_of(b"a"), origin_id=9, origin_seq=5) == Superseded(9, 5, 6)
    assert isinstance(
        disk.commit_conditionally(partition, batch_of(b"x"), origin_id=9, origin_seq=6, payload_crc="00000003"),
        PayloadDiffers,
    )
    disk.restart()
    partition = disk.open()
    assert disk.commit_conditionally(partition, batch_of(b"b"), origin_id=9, origin_seq=6) == second
    assert values_of(partition) == [b"a", b"b"]


def test_expected_origin_seq_ignores_plain_appends_and_other_origins(disk, partition):
    assert isinstance(
        disk.commit_conditionally(partition, batch_of(b"a"), origin_id=9, expected_origin_seq=0, origin_seq=4),
        Committed,
    )
    disk.commit(partition, batch_of(b"blind"))
    assert isinstance(
        disk.commit_conditionally(partition, batch_of(b"b"), origin_id=9, expected_origin_seq=4), Committed
    )
    assert disk.commit_conditionally(partition, batch_of(b"c"), origin_id=9, expected_origin_seq=4) == Conflicted(4, 5)
    assert disk.commit_conditionally(partition, batch_of(b"c"), origin_id=8, expected_origin_seq=1) == Conflicted(1, 0)


@pytest.mark.parametrize(
    "conditions",
    [
        {"origin_seq": 5},
        {"expected_origin_seq": 5},
        {"origin_id": 1, "origin_seq": 5},
        {"origin_id": 9, "origin_seq": 0},
        {"txn_id": "t", "payload_crc": None},
    ],
    ids=str,
)
def test_invalid_conditions_are_rejected(disk, partition, conditions):
    outcome = disk.append_conditional(partition, batch_of(b"a"), **conditions).outcome

    assert isinstance(outcome, AppendRejected)
    assert outcome.error_code is ErrorCode.INVALID_REQUEST
    assert partition.high_watermark == 0


def test_origins_per_partition_are_limited(disk, partition, monkeypatch):
    assert ORIGINS_PER_PARTITION_MAX >= 1_000
    monkeypatch.setattr("exactlog.core.deltalog.append_conditions.ORIGINS_PER_PARTITION_MAX", 2)
    disk.commit_conditionally(partition, batch_of(b"a"), origin_id=8)
    disk.commit_conditionally(partition, batch_of(b"a"), origin_id=9)

    assert isinstance(disk.append_conditional(partition, batch_of(b"b"), origin_id=10).outcome, AppendRejected)
    assert isinstance(disk.commit_conditionally(partition, batch_of(b"b"), origin_id=9), Committed)


# --- interaction with other features -----------------------------------------------------------------------------


def test_conditional_append_with_a_producer_id_is_rejected(disk, partition):
    outcome = disk.append_conditional(partition, sequenced(1, 0, b"a"), txn_id="t").outcome

    assert isinstance(outcome, AppendRejected)


def test_offline_partition_rejects_immediately(disk, partition):
    partition.fail("for a test")
    ask = disk.append_conditional(partition, batch_of(b"a"), txn_id="t")

    assert ask.told is ErrorCode.NONE
    assert ask.outcome.error_code is ErrorCode.KAFKA_STORAGE_ERROR


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
def test_conditional_append_waits_for_a_running_publication(flush_mode):
    with DataDirectory(flush_mode=flush_mode) as disk:
        partition = disk.make()
        disk.commit(partition, batch_of(b"a"))
        write = partition.take_publication(now_ms=disk.clock.now_ms())
        ask = disk.append_conditional(partition, batch_of(b"b"), txn_id="t")
        disk.run_round()
        assert ask.told is None

        partition.complete_publication(disk.engine.commit([write])[0], now_ms=disk.clock.now_ms())
        disk.run_round()

        assert ask.outcome == Committed(2, 1, 1)
        assert ask.told is ErrorCode.NONE
        before = state_of(partition)
        disk.restart()
        assert state_of(disk.open()) == before
