import re

import msgspec
import pytest
from msgspec import UNSET

from exactlog.core.deltalog.checkpoint_format import LeaderEpochEntry
from exactlog.core.deltalog.commit_format import DecodedCommit, encode_commit
from exactlog.core.deltalog.table_state import NO_VERSION, TableSegment, TableState
from exactlog.core.model.errors import DamageError, InvariantError
from exactlog.core.model.limits import TXN_IDS_REMEMBERED
from tests.unit.core.deltalog.histories import METADATA, History, details_of, history_of, replayed


def refused(history: History, *operations, **changes) -> str:
    """Replay an invalid commit after a history, and return the error message."""
    commit = history.build(*operations, **changes)
    state = replayed(history.commits)
    with pytest.raises(DamageError) as damage:
        state.replay(DecodedCommit(commit, encode_commit(commit).chain_crc))
    message = str(damage.value)
    assert message.startswith(f"orders-0: delta version {commit.version} ")
    return message


def test_freeze_before_version_0_raises():
    state = TableState(table="orders-0")

    assert state.version == NO_VERSION
    with pytest.raises(InvariantError, match="version 0"):
        state.freeze()


def test_version_0_creates_an_empty_table():
    history = History()
    history.commit()

    snapshot = replayed(history.commits).freeze()

    assert (snapshot.version, snapshot.next_offset, snapshot.last_offset, snapshot.segments) == (0, 0, -1, ())
    assert snapshot.metadata == METADATA


def test_adds_extend_the_active_segment_or_start_a_new_one():
    history = history_of(versions=0)
    history.commit(history.add(records=3, size=30), history.add(records=2, size=20))
    history.commit(history.add(size=7), history.add(records=4, size=40, new_segment=True))

    state = replayed(history.commits)

    assert state.segments == [
        TableSegment(name="00000000000000000000.log", base=0, next_offset=6, size=57),
        TableSegment(name="00000000000000000006.log", base=6, next_offset=10, size=40),
    ]
    assert state.next_offset == 10


def test_origin_entry_records_its_last_add():
    history = history_of(versions=0)
    history.commit(history.add(), history.add(origin_id=7001, payload_crc="00000001"), history.add())
    history.commit(history.add(origin_id=7001, records=5, payload_crc="00000002"))

    origin = replayed(history.commits).origins[7001]

    assert (origin.last_seq, origin.payload_crc, origin.version) == (2, "00000002", 2)
    assert (origin.offset_start, origin.offset_end) == (3, 7)
    assert replayed(history.commits).origins[1].payload_crc is UNSET


def test_txn_id_maps_to_the_result_of_its_add():
    history = history_of(versions=3)
    history.commit(history.add(records=2, txn_id="payment-93", payload_crc="9090a0ae"))

    entry = replayed(history.commits).txn_ids["payment-93"]

    assert (entry.payload_crc, entry.version, entry.offset_start, entry.offset_end) == ("9090a0ae", 4, 3, 4)


def test_oldest_txn_ids_are_evicted_at_the_limit():
    history = history_of(versions=0)
    ids = [f"id-{number}" for number in range(TXN_IDS_REMEMBERED + 2)]
    history.commit(*(history.add(txn_id=txn_id) for txn_id in ids[:-1]))
    history.commit(history.add(txn_id=ids[-1]))

    snapshot = replayed(history.commits).freeze()

    assert [entry.txn_id for entry in snapshot.txn_ids] == ids[2:]


def test_evicted_txn_id_can_be_reused():
    history = history_of(versions=0)
    history.commit(*(history.add(txn_id=f"id-{number}") for number in range(TXN_IDS_REMEMBERED + 1)))
    history.commit(history.add(txn_id="id-0"))

    assert replayed(history.commits).txn_ids["id-0"].version == 2


def test_leader_epoch_starts_at_its_first_offset():
    history = history_of(versions=2)
    history.leader_epoch = 3
    history.commit(history.add(records=5))
    history.commit(history.add())

    assert replayed(history.commits).leader_epochs == [
        LeaderEpochEntry(epoch=0, start_offset=0),
        LeaderEpochEntry(epoch=3, start_offset=2),
    ]


def test_leader_epoch_without_records_is_not_kept():
    history = history_of(versions=2)
    history.leader_epoch = 3
    history.commit(metadata=METADATA)
    history.leader_epoch = 4
    history.commit(history.add())

    state = replayed(history.commits)

    assert state.leader_epochs == [
        LeaderEpochEntry(epoch=0, start_offset=0),
        LeaderEpochEntry(epoch=4, start_offset=2),
    ]
    assert state.leader_epoch == 4


def test_new_metadata_replaces_the_config():
    history = history_of(versions=1)
    changed = msgspec.structs.replace(METADATA, config={"retention.ms": "1"})
    history.commit(metadata=changed)
    history.commit(history.add())

    assert replayed(history.commits).freeze().metadata == changed


def test_oldest_segment_can_be_removed():
    history = history_of(versions=3)
    history.commit(history.add(records=2, new_segment=True))
    history.commit(history.remove_oldest())

    state = replayed(history.commits)

    assert [segment.base for segment in state.segments] == [3]
    assert (state.log_start_offset, state.next_offset) == (3, 5)


def test_version_can_both_remove_and_add():
    history = history_of(versions=3)
    history.commit(history.add(new_segment=True))
    history.commit(history.remove_oldest(), history.add(records=2))

    assert replayed(history.commits).segments == [
        TableSegment(name="00000000000000000003.log", base=3, next_offset=6, size=200)
    ]


def test_offsets_continue_after_all_segments_are_removed():
    history = history_of(versions=3)
    history.commit(history.remove_oldest())
    history.commit(history.add(records=2))

    state = replayed(history.commits)

    assert state.segments == [TableSegment(name="00000000000000000003.log", base=3, next_offset=5, size=100)]
    assert state.log_start_offset == 3


def test_version_can_remove_all_segments_and_add_a_new_one():
    history = history_of(versions=2)
    history.commit(history.add(new_segment=True), history.add(new_segment=True))
    history.commit(*(history.remove_oldest() for _ in range(3)), history.add(records=2))

    state = replayed(history.commits)

    assert state.segments == [TableSegment(name="00000000000000000004.log", base=4, next_offset=6, size=100)]
    assert (state.log_start_offset, state.next_offset) == (4, 6)


def test_log_start_can_move_inside_a_segment():
    history = history_of(versions=5)
    history.log_start_offset = 4
    history.commit()

    state = replayed(history.commits)

    assert state.log_start_offset == 4
    assert state.leader_epochs == [LeaderEpochEntry(epoch=0, start_offset=4)]


def test_leader_epochs_below_the_log_start_are_trimmed():
    history = history_of(versions=2)
    for epoch in (1, 2, 3):
        history.leader_epoch = epoch
        history.commit(history.add(records=2))
    history.log_start_offset = 5
    history.commit()

    assert replayed(history.commits).leader_epochs == [
        LeaderEpochEntry(epoch=2, start_offset=5),
        LeaderEpochEntry(epoch=3, start_offset=6),
    ]


def test_new_segment_can_have_a_generation():
    history = history_of(versions=0)
    history.commit(history.add(generation=2))

    assert replayed(history.commits).segments[0].name == "00000000000000000000.g2.log"


def test_consecutive_versions_can_have_equal_timestamps():
    history = history_of(versions=3)

    assert replayed(history.commits).timestamp == "2025-11-07T18:15:02.883Z"


def test_snapshot_is_unaffected_by_later_versions():
    history = history_of(versions=2)
    state = replayed(history.commits)
    snapshot = state.freeze()
    before = snapshot.to_checkpoint(segment_details=details_of(snapshot))

    state.replay(history.commit(history.add(txn_id="later"), history.add(new_segment=True)))

    assert snapshot.version == 2
    assert snapshot.to_checkpoint(segment_details=details_of(snapshot)) == before


def test_skipped_or_repeated_version_is_rejected():
    assert "expected version 3" in refused(history_of(versions=2), version=4)
    assert "expected version 3" in refused(history_of(versions=2), version=2)
    assert "expected version 0" in refused(History(), version=1)


def test_wrong_prev_crc_is_rejected():
    history = history_of(versions=2)
    mine = history.chain_crc

    assert re.search(f"prev_crc .*00000001.* version 2 .*{mine}", refused(history, history.add(), prev_crc="00000001"))


def test_decreasing_timestamp_is_rejected():
    history = history_of(versions=2)

    assert "2025-11-07T18:15:02.883Z" in refused(history, history.add(), timestamp="2025-11-07T18:15:02.882Z")


def test_decreasing_leader_epoch_is_rejected():
    history = history_of(versions=2)
    history.leader_epoch = 5
    history.commit(history.add())

    assert re.search(r"leader epoch 4 .* 5", refused(history, history.add(), leader_epoch=4))


def test_version_0_without_metadata_is_rejected():
    assert "metadata" in refused(History(), metadata=UNSET)


@pytest.mark.parametrize("changes", [{"topic": "other"}, {"partition": 1}, {"topic_id": "other"}])
def test_metadata_of_another_partition_is_rejected(changes):
    metadata = msgspec.structs.replace(METADATA, **changes)

    assert "another partition" in refused(history_of(versions=1), metadata=metadata)


def test_version_without_changes_is_rejected():
    assert "no operations" in refused(history_of(versions=1))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"offset_start": 3, "offset_end": 3}, "offset 3, .* 2$"),
        ({"offset_start": 1, "offset_end": 1}, "offset 1, .* 2$"),
        ({"offset_end": 1}, "ends at offset 1"),
        ({"position": 199}, "byte 199 of 0{20}.log.* 200$"),
        ({"position": 201}, "byte 201 of 0{20}.log.* 200$"),
        ({"segment": "segment-2"}, "'segment-2' .* name"),
        ({"segment": "00000000000000000002.index"}, "2.index' .* name"),
        ({"segment": "00000000000000000002.log"}, "at byte 0"),
        ({"segment": "00000000000000000003.log", "position": 0}, "first offset 2"),
        ({"origin_seq": 2}, "origin 1 .* sequence 2 .* 2$"),
        ({"origin_seq": 1}, "origin 1 .* sequence 1 .* 2$"),
    ],
)
def test_add_that_does_not_continue_the_log_is_rejected(changes, reason):
    history = history_of(versions=2)
    operation = msgspec.structs.replace(history.add(), **changes)

    assert re.search(reason, refused(history, operation))


def test_add_to_a_sealed_segment_is_rejected():
    history = history_of(versions=2)
    history.commit(history.add(new_segment=True))
    operation = msgspec.structs.replace(history.add(), segment="00000000000000000000.log", position=200)

    assert "inactive segment" in refused(history, operation)


@pytest.mark.parametrize("position", [0, 1, 200])
def test_add_to_a_removed_segment_is_rejected(position):
    history = history_of(versions=2)
    history.commit(history.remove_oldest())
    operation = msgspec.structs.replace(history.add(), segment="00000000000000000000.log", position=position)

    assert re.search(r"byte 0 .* first offset 2", refused(history, operation))


def test_duplicate_txn_id_is_rejected():
    history = history_of(versions=1)
    history.commit(history.add(txn_id="payment-93"))

    assert re.search(r"'payment-93' .* version 2", refused(history, history.add(txn_id="payment-93")))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"end_offset": 4}, "end_offset .*4, .* 3$"),
        ({"end_offset": 2}, "end_offset .*2, .* 3$"),
        ({"last_stable_offset": 4}, "last_stable_offset 4 .* 2, .* end_offset 3"),
        ({"last_stable_offset": 1}, "last_stable_offset 1 .* 2, .* end_offset 3"),
        ({"log_start_offset": 4}, "log_start_offset 4 .* 0, .* end_offset 3"),
    ],
)
def test_inconsistent_offsets_are_rejected(changes, reason):
    history = history_of(versions=2)

    assert re.search(reason, refused(history, history.add(), **changes))


def test_decreasing_log_start_is_rejected():
    history = history_of(versions=3)
    history.log_start_offset = 2
    history.commit()

    assert re.search(r"log_start_offset 1 .* 2, ", refused(history, history.add(), log_start_offset=1))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"segment": "00000000000000000002.log"}, "00000000000000000002.log.* oldest"),
        ({"offset_start": 1}, "part of 00000000000000000000.log"),
        ({"offset_end": 0}, "part of"),
        ({"position": 1}, "part of"),
        ({"size": 199}, "part of"),
    ],
)
def test_remove_must_cover_exactly_the_oldest_segment(changes, reason):
    history = history_of(versions=2)
    history.commit(history.add(new_segment=True))
    operation = msgspec.structs.replace(history.remove_oldest(), **changes)

    assert re.search(reason, refused(history, operation))


def test_remove_from_an_empty_table_is_rejected():
    history = history_of(versions=1)
    operation = history.remove_oldest()
    history.commit(operation)

    assert "oldest" in refused(history, operation)


def test_remove_that_leaves_the_log_start_below_the_first_segment_is_rejected():
    history = history_of(versions=2)
    history.commit(history.add(new_segment=True))
    operation = history.remove_oldest()

    assert re.search(r"log_start_offset 1 .* first segment, 2", refused(history, operation, log_start_offset=1))
