"""The basic rules of the delta log: file names, commit and checkpoint keys, and replay.

The storage tests cover what is written when, and what readers see.
"""

import json
import random

import msgspec
import pytest
from msgspec import UNSET

from exactlog.core.deltalog.as_of import VersionFound, find_version
from exactlog.core.deltalog.checkpoint_format import Checkpoint, decode_checkpoint, encode_checkpoint
from exactlog.core.deltalog.checkpoint_policy import decide_checkpoint, is_checkpoint_due
from exactlog.core.deltalog.commit_format import DecodedCommit, decode_commit, encode_commit
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    SegmentFileKind,
    parse_delta_log_name,
    print_checkpoint_name,
    print_commit_name,
    print_partition_directory_name,
    print_segment_file_name,
)
from exactlog.core.deltalog.table_state import TableSnapshot, TableState
from exactlog.core.model.errors import DamageError
from tests.unit.core.deltalog.histories import History, details_of, history_of, replayed, spell

# The core keys of a commit and a checkpoint. They come first in the files, in this order.
EXAMPLE_COMMIT = """{
  "version": 11,
  "timestamp": "2025-11-07T18:15:02.883Z",
  "txn_id": "broker-1:1730993702883:42",
  "operations": [
    {
      "type": "add",
      "origin_id": 1,
      "origin_seq": 78,
      "offset_start": 420,
      "offset_end": 427,
      "segment": "00000000000000000400.log",
      "position": 8192,
      "size": 384
    }
  ],
  "checkpoint_hint": false
}"""
CORE_CHECKPOINT_KEYS = ["version", "timestamp", "last_offset", "segments", "origins"]
CORE_SEGMENT_KEYS = ["name", "base", "next_offset", "size"]
CORE_ORIGIN_KEYS = ["origin_id", "last_seq"]


def checkpoint_of(history: History) -> Checkpoint:
    snapshot = replayed(history.commits).freeze()
    return snapshot.to_checkpoint(segment_details=details_of(snapshot))


def history_before_the_example_commit() -> History:
    """Return a history whose next version, 11, can be the example commit."""
    history = History()
    history.commit()
    for _ in range(8):
        history.commit(history.add(records=50))
    history.commit(history.add(records=10, size=4096, new_segment=True))
    history.commit(history.add(records=10, size=4096))
    history.sequences[1] = 77
    return history


# --- directory layout ---------------------------------------------------------------------------------------------


def test_partition_file_names_follow_the_layout():
    assert print_partition_directory_name("orders", 0) == "topic=orders-part=0"
    assert print_segment_file_name(0) == "00000000000000000000.log"
    assert print_segment_file_name(0, kind=SegmentFileKind.INDEX) == "00000000000000000000.index"
    assert DELTA_LOG_DIRECTORY == "_delta_log"
    assert print_commit_name(0) == "00000000000000000000.json"
    assert print_checkpoint_name(10) == "00000000000000000010.checkpoint.json"


# --- commit schema ------------------------------------------------------------------------------------------------


def test_commit_starts_with_the_core_keys_in_order():
    shown = json.loads(EXAMPLE_COMMIT)
    history = history_before_the_example_commit()
    operation = history.add(records=8, size=384)

    commit = history.build(operation, txn_id=shown["txn_id"])
    document = json.loads(encode_commit(commit).document)

    assert document["operations"] == shown["operations"]
    assert {key: document[key] for key in shown} == shown
    assert list(document)[: len(shown)] == list(shown)
    assert list(document["operations"][0]) == list(shown["operations"][0])
    assert replayed([*history.commits, decode_commit(encode_commit(commit).document, path_hint="x")]).next_offset == 428


def test_versions_are_consecutive_within_a_partition():
    history = history_of(versions=3)

    assert [decoded.commit.version for decoded in history.commits] == [0, 1, 2, 3]
    with pytest.raises(DamageError, match="expected version 2"):
        replayed([*history.commits[:2], history.commits[3]])


def test_operations_are_immutable():
    commit = history_of(versions=1).commits[1].commit

    assert isinstance(commit.operations, tuple)
    with pytest.raises(AttributeError, match="immutable"):
        commit.operations = ()  # type: ignore[misc]
    with pytest.raises(AttributeError, match="immutable"):
        commit.operations[0].offset_end = 9  # type: ignore[misc]


def test_remove_operation_drops_a_segment():
    history = history_of(versions=2)
    history.commit(history.add(new_segment=True))
    history.commit(history.remove_oldest())

    assert json.loads(history.documents[-1])["operations"][0]["type"] == "remove"
    assert [segment.base for segment in replayed(history.commits).segments] == [2]


def test_offset_ranges_are_contiguous():
    history = history_of(versions=0)
    history.commit(history.add(records=8), history.add(records=2))
    gap = msgspec.structs.replace(history.add(), offset_start=11, offset_end=11)

    ranges = [(operation.offset_start, operation.offset_end) for operation in history.commits[1].commit.operations]
    assert ranges == [(0, 7), (8, 9)]
    with pytest.raises(DamageError, match=r"offset 11, .* 10$"):
        replayed(history.commits).replay(DecodedCommit(history.build(gap, end_offset=12), "00000000"))


def test_segment_sizes_follow_from_the_adds():
    """Every committed byte belongs to exactly one add, so the commits determine each segment's committed size."""
    history = history_of(versions=0)
    history.commit(history.add(size=30), history.add(size=20))
    history.commit(history.add(size=7), history.add(size=40, new_segment=True))

    counted: dict[str, int] = {}
    for decoded in history.commits:
        for operation in decoded.commit.operations:
            assert operation.position == counted.get(operation.segment, 0)
            counted[operation.segment] = operation.position + operation.size

    assert {segment.name: segment.size for segment in replayed(history.commits).segments} == counted


# --- checkpoint schema --------------------------------------------------------------------------------------------


def test_checkpoint_starts_with_the_core_keys_in_order():
    history = history_of(versions=2)
    history.commit(history.add(origin_id=2))

    document = json.loads(encode_checkpoint(checkpoint_of(history)))

    assert list(document)[: len(CORE_CHECKPOINT_KEYS)] == CORE_CHECKPOINT_KEYS
    assert list(document["segments"][0])[: len(CORE_SEGMENT_KEYS)] == CORE_SEGMENT_KEYS
    assert list(document["origins"][0])[: len(CORE_ORIGIN_KEYS)] == CORE_ORIGIN_KEYS
    assert document["last_offset"] == 2
    assert [(origin["origin_id"], origin["last_seq"]) for origin in document["origins"]] == [(1, 2), (2, 1)]


def test_checkpoint_restores_the_state_without_earlier_commits():
    """This test covers the state that comes from commits.

    The storage tests cover the state that comes from batches: producers, open transactions and index row counts.
    """
    history = history_of(versions=4)
    history.commit(history.add(origin_id=7001, txn_id="a", payload_crc="9090a0ae"), history.add(new_segment=True))
    history.commit(history.remove_oldest())

    checkpoint = decode_checkpoint(encode_checkpoint(checkpoint_of(history)), path_hint="x")
    rebuilt = TableState.from_checkpoint(checkpoint, table="orders-0")

    assert rebuilt.freeze() == replayed(history.commits).freeze()
    following = history.commit(history.add(origin_id=7001))
    rebuilt.replay(following)  # replay continues from the checkpoint and checks the CRC chain


def test_checkpoint_is_due_every_ten_commits():
    due = [version for version in range(1, 41) if is_checkpoint_due(version, interval=10)]

    assert due == [10, 20, 30, 40]
    for version in due:
        assert decide_checkpoint(version, interval=10, min_interval_ms=0, last=None, commit_bytes_since=0, now_ms=0)


# --- writing and replay -------------------------------------------------------------------------------------------


def test_competing_commits_of_one_version_have_the_same_file_name():
    """The name contains only the version, so only one of two writers can publish it."""
    history = history_of(versions=1)
    mine, theirs = history.build(history.add()), history.build(history.add(origin_id=2), txn_id="broker-2:1:1")

    assert encode_commit(mine).document != encode_commit(theirs).document
    assert print_commit_name(mine.version) == print_commit_name(theirs.version) == "00000000000000000002.json"


def test_checkpoint_can_be_written_while_commits_continue():
    history = history_of(versions=10)
    state = replayed(history.commits)
    frozen = state.freeze()

    for _ in range(3):
        state.replay(history.commit(history.add(new_segment=True)))

    checkpoint = frozen.to_checkpoint(segment_details=details_of(frozen))
    assert (checkpoint.version, checkpoint.next_offset, len(checkpoint.segments)) == (10, 10, 1)
    assert history.commits[10].commit.checkpoint_hint


def test_checkpoint_plus_later_commits_equals_a_full_replay():
    history = history_of(versions=10)
    document = encode_checkpoint(checkpoint_of(history))
    for _ in range(4):
        history.commit(history.add(records=2))

    state = TableState.from_checkpoint(
        decode_checkpoint(document, path_hint="00000000000000000010.checkpoint.json"), table="orders-0"
    )
    for decoded in history.commits[11:]:
        state.replay(decoded)

    assert (state.version, state.next_offset) == (14, 18)
    assert state.freeze() == replayed(history.commits).freeze()


def test_table_state_exposes_the_current_version():
    state = replayed(history_of(versions=7).commits)

    assert state.version == 7
    assert find_version(7, oldest=0, newest=state.version) == VersionFound(7)


# --- operations and snapshots -------------------------------------------------------------------------------------


def test_add_and_remove_operations_carry_their_offsets():
    history = history_of(versions=1)
    add, remove = history.add(records=3, new_segment=True), history.remove_oldest()

    assert (add.type, add.offset_start, add.offset_end) == ("add", 1, 3)
    assert (remove.type, remove.offset_start, remove.offset_end) == ("remove", 0, 0)


def test_snapshot_contains_segments_origins_and_the_next_offset():
    history = history_of(versions=2)
    history.commit(history.add(origin_id=2, records=3))

    snapshot = replayed(history.commits).freeze()

    assert isinstance(snapshot, TableSnapshot)
    assert [segment.name for segment in snapshot.segments] == ["00000000000000000000.log"]
    assert {origin.origin_id: origin.last_seq for origin in snapshot.origins} == {1: 2, 2: 1}
    assert snapshot.next_offset == 5
    with pytest.raises(AttributeError, match="immutable"):
        snapshot.next_offset = 6  # type: ignore[misc]


def test_commit_file_name_has_twenty_digits():
    for version in (0, 11, 2**63 - 1):
        assert print_commit_name(version) == "%020d.json" % version  # noqa: UP031  deliberately not the formatting that the source uses


# --- encoding -----------------------------------------------------------------------------------------------------


def test_commit_is_written_compactly_and_may_be_read_with_indentation():
    history = history_of(versions=1)
    document = history.documents[1]

    assert document == spell(json.loads(document))
    for_debug = (json.dumps(json.loads(document), indent=2) + "\n").encode()
    assert decode_commit(for_debug, path_hint="00000000000000000001.json") == history.commits[1]


# --- recovery and retries -----------------------------------------------------------------------------------------


def test_first_commit_is_version_0():
    history = History()
    history.commit()

    state = replayed(history.commits)

    assert (state.version, state.next_offset, state.segments) == (0, 0, [])


def test_file_names_sort_in_version_order():
    history = history_of(versions=120)
    files = {print_commit_name(version): document for version, document in enumerate(history.documents)}
    shuffled = list(files)
    random.Random(0).shuffle(shuffled)

    state = replayed([decode_commit(files[name], path_hint=name) for name in sorted(shuffled)])

    assert state.freeze() == replayed(history.commits).freeze()


def test_older_checkpoint_plus_commits_rebuilds_the_state():
    history = history_of(versions=10)
    older = encode_checkpoint(checkpoint_of(history))
    for _ in range(15):
        history.commit(history.add())

    from_older = TableState.from_checkpoint(decode_checkpoint(older, path_hint="x"), table="orders-0")
    for decoded in history.commits[11:]:
        from_older.replay(decoded)

    assert from_older.freeze() == replayed(history.commits).freeze()
    assert parse_delta_log_name(print_checkpoint_name(20)) != parse_delta_log_name(print_commit_name(20))


def test_txn_id_maps_to_its_first_append():
    history = history_of(versions=3)
    history.commit(history.add(records=4, txn_id="order-1", payload_crc="9090a0ae"))
    history.commit(history.add())

    first = replayed(history.commits).txn_ids["order-1"]

    assert (first.version, first.offset_start, first.offset_end, first.payload_crc) == (4, 3, 6, "9090a0ae")
    assert replayed(history.commits).origins[1].payload_crc is UNSET
