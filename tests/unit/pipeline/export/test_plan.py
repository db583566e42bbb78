"""An export's plan covers each stable offset exactly once, across any sequence of runs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.plan import (
    ExportedUpTo,
    LogPart,
    LogReplacedError,
    RecordsLostError,
    cut_into_waves,
    pack_into_tasks,
    remaining_part,
)
from exactlog.pipeline.read.source import Extent, Slice

PLACE = TopicPartition("orders", 1)


def remaining(extent, done, *, is_newest=True, accepted_losses=()):
    return remaining_part(PLACE, "id", extent, done, is_newest=is_newest, accepted_losses=accepted_losses)


def part(start, end, *, partition=0, version=3):
    return LogPart("orders", partition, "id", start, end, version, end - start)


def cut(whole, *, step):
    """Cut a part into slices of `step` offsets and `step` bytes."""
    return [
        Slice(whole.topic, whole.partition, at, min(at + step, whole.end_offset), whole.version, size_bytes=step)
        for at in range(whole.start_offset, whole.end_offset, step)
    ]


# --- the remaining offsets --------------------------------------------------------------------------------------------


def test_first_run_starts_at_the_log_start():
    assert remaining(Extent(5, 20, version=4, size_bytes=150), None) == LogPart("orders", 1, "id", 5, 20, 4, 150)


def test_later_run_resumes_at_the_exported_offset():
    found = remaining(Extent(5, 20, version=4, size_bytes=150), ExportedUpTo(10, 2))

    assert (found.start_offset, found.end_offset, found.version, found.size_bytes) == (10, 20, 4, 100)


@pytest.mark.parametrize("done", [ExportedUpTo(20, 4), ExportedUpTo(20, 3), ExportedUpTo(20)])
def test_nothing_is_left_at_the_last_stable_offset(done):
    assert remaining(Extent(5, 20, version=4), done) is None


def test_empty_partition_has_nothing_to_export():
    assert remaining(Extent(0, 0, version=0), None) is None


@pytest.mark.parametrize("extent", [Extent(0, 9, version=7), Extent(0, 30, version=3)], ids=["shorter", "older"])
def test_log_shorter_than_the_export_is_rejected(extent):
    with pytest.raises(LogReplacedError, match=r"topic orders, partition 1:.* offset 10, version 4, .*older copy"):
        remaining(extent, ExportedUpTo(10, 4))


def test_broker_is_checked_by_offsets_alone():
    assert remaining(Extent(0, 12), ExportedUpTo(10, 4)).version is None
    with pytest.raises(LogReplacedError):
        remaining(Extent(0, 9), ExportedUpTo(10, 4))


def test_requested_older_version_needs_no_export():
    assert remaining(Extent(0, 9, version=3), ExportedUpTo(10, 4), is_newest=False) is None


def test_deleted_unexported_records_are_named():
    with pytest.raises(RecordsLostError, match=r"partition 1\b.* 10 to 14\b"):
        remaining(Extent(15, 20), ExportedUpTo(10))


def test_export_skips_deleted_records_on_request():
    assert remaining(Extent(15, 20), ExportedUpTo(10), accepted_losses=["records-lost"]).start_offset == 15


def test_fully_exported_log_emptied_by_retention_is_no_loss():
    assert remaining(Extent(10, 10), ExportedUpTo(10)) is None


# --- waves and tasks --------------------------------------------------------------------------------------------------


@given(
    ends=st.lists(st.integers(0, 60), min_size=1, max_size=5),
    step=st.integers(1, 25),
    bytes_max=st.integers(1, 100),
)
def test_waves_cover_every_offset_once_and_in_order(ends, step, bytes_max):
    parts = [part(0, end, partition=number) for number, end in enumerate(ends)]
    slices = {each.topic_partition: cut(each, step=step) for each in parts}

    rounds = list(cut_into_waves(parts, [[piece] for own in slices.values() for piece in own], bytes_max=bytes_max))

    done = dict.fromkeys(slices, 0)
    versions = {}
    for each in rounds:
        assert len(each.slices) == 1 or sum(piece.size_bytes for piece in each.slices) <= bytes_max
        for piece in each.slices:
            place = TopicPartition(piece.topic, piece.partition)
            assert piece.start_offset == done[place]
            done[place] = piece.end_offset
        assert {place: upto.offset for place, upto in each.reached.items()} == {
            place: done[place] for place in each.reached
        }
        versions |= {place: upto.version for place, upto in each.reached.items()}
    assert done == {each.topic_partition: each.end_offset for each in parts}
    assert versions == {each.topic_partition: 3 for each in parts if each.end_offset}  # set with the last slice


def test_backlog_of_unknown_size_is_still_cut_into_waves():
    whole = part(0, 1_500_000)
    pieces = [Slice(whole.topic, whole.partition, at, at + 500_000) for at in range(0, 1_500_000, 500_000)]

    waves = cut_into_waves([whole], [[piece] for piece in pieces], bytes_max=256 * 1024 * 1024)

    assert [wave.slices for wave in waves] == [(piece,) for piece in pieces]


def test_version_is_recorded_only_with_its_last_slice():
    whole = part(0, 30)

    rounds = cut_into_waves([whole], [[piece] for piece in cut(whole, step=10)], bytes_max=10)

    assert [each.reached[whole.topic_partition] for each in rounds] == [
        ExportedUpTo(10, None),
        ExportedUpTo(20, None),
        ExportedUpTo(30, 3),
    ]


@given(sizes=st.lists(st.integers(0, 50), max_size=30), bytes_max=st.integers(1, 100), cores=st.integers(1, 8))
def test_tasks_share_the_slices_and_stay_small(sizes, bytes_max, cores):
    slices = [Slice("orders", number, 0, 1, size_bytes=size) for number, size in enumerate(sizes)]

    tasks = pack_into_tasks(slices, bytes_max=bytes_max, tasks_min=cores)

    assert [piece for task in tasks for piece in task] == slices
    assert all(len(task) == 1 or sum(piece.size_bytes for piece in task) <= bytes_max for task in tasks)


def test_small_slices_are_combined_but_leave_no_core_idle():
    slices = [Slice("orders", number, 0, 1, size_bytes=10) for number in range(8)]

    assert [len(task) for task in pack_into_tasks(slices, bytes_max=1_000, tasks_min=4)] == [2, 2, 2, 2]
    assert len(pack_into_tasks(slices, bytes_max=1_000, tasks_min=1)) == 1
    assert len(pack_into_tasks(slices, bytes_max=10, tasks_min=1)) == 8


def test_slices_of_unknown_size_have_a_task_each():
    slices = [Slice("orders", number, 0, 1) for number in range(3)]

    assert len(pack_into_tasks(slices, bytes_max=1_000, tasks_min=1)) == 3


# --- many runs -------------------------------------------------------------------------------------------------------


@given(
    steps=st.lists(st.tuples(st.integers(0, 20), st.integers(0, 10), st.booleans()), max_size=20),
    bytes_max=st.integers(1, 30),
)
def test_each_offset_is_exported_once_across_runs(steps, bytes_max):
    """Each step gives the new stable offsets, the exported offsets that retention deletes, and whether the run dies."""
    start, end, version, done, exported = 0, 0, 0, None, []
    for decided, removed, dies in steps:
        end, version = end + decided, version + 1
        start = min(start + removed, 0 if done is None else done.offset)
        whole = remaining_part(PLACE, "id", Extent(start, end, version), done, is_newest=True)
        if whole is None:
            continue
        rounds = list(cut_into_waves([whole], [[piece] for piece in cut(whole, step=7)], bytes_max=bytes_max))
        for each in rounds[: len(rounds) // 2] if dies else rounds:  # each wave commits atomically
            exported += [offset for piece in each.slices for offset in range(piece.start_offset, piece.end_offset)]
            upto = each.reached[PLACE]
            done = ExportedUpTo(upto.offset, upto.version if upto.version is not None else done and done.version)
    assert exported == list(range(len(exported)))
    assert len(exported) == (0 if done is None else done.offset)


def test_export_fails_when_retention_deleted_every_unexported_record():
    arguments = (TopicPartition("t", 0), "id", Extent(9, 9), ExportedUpTo(3))

    with pytest.raises(RecordsLostError, match="3 to 8"):
        remaining_part(*arguments, is_newest=True)
    assert remaining_part(*arguments, is_newest=True, accepted_losses=["records-lost"]) is None
