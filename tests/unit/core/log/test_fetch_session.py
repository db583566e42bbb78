"""Fetch sessions (KIP-227): request validation, incremental responses and eviction."""

import itertools

import pytest

from exactlog.core.log.fetch_session import FetchSessions, SentOffsets, SessionPartition, next_epoch
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import FETCH_SESSION_IDLE_MS

NOW = 1_000_000
LATER = NOW + FETCH_SESSION_IDLE_MS + 1
A, B, C = ("t", 0), ("t", 1), ("u", 0)


def sessions(*, sessions_max=2, partitions_max=100, ids=None):
    source = ids or itertools.count(1)
    return FetchSessions(sessions_max=sessions_max, partitions_max=partitions_max, new_id=lambda: next(source))


def asking(*keys, offset=0):
    return {key: SessionPartition(offset, "t") for key in keys}


def numbered(count):
    return asking(*(("t", index) for index in range(count)))


def resume(kept, session, *, requested=None, forgotten=(), now_ms=NOW, **changed):
    taken = {"session_id": session.session_id, "epoch": session.epoch, "takes_ids": session.takes_ids} | changed
    return kept.resume(
        taken["session_id"],
        taken["epoch"],
        takes_ids=taken["takes_ids"],
        requested=requested or {},
        forgotten=forgotten,
        now_ms=now_ms,
    )


def tell(session, key, end, *, has_records=False, force=False):
    return session.should_include(key, SentOffsets(end, end, 0), has_records=has_records, force=force)


# --- requests -----------------------------------------------------------------------------------------------------


def test_session_epoch_advances_and_a_stale_epoch_is_rejected():
    kept = sessions()
    session = kept.open(asking(A), takes_ids=False, now_ms=NOW)

    taken = [session.epoch, resume(kept, session), session.epoch, resume(kept, session, epoch=1), session.epoch]

    assert taken == [1, session, 2, ErrorCode.INVALID_FETCH_SESSION_EPOCH, 2]


def test_session_epoch_wraps_around_to_1():
    kept = sessions()
    session = kept.open(asking(A), takes_ids=False, now_ms=NOW)
    session.epoch = 2**31 - 1

    resume(kept, session)

    assert session.epoch == 1
    assert [next_epoch(epoch) for epoch in (0, 1, 2**31 - 2)] == [1, 2, 2**31 - 1]


def test_unknown_or_closed_session_is_rejected():
    kept = sessions()
    session = kept.open(asking(A), takes_ids=False, now_ms=NOW)
    kept.end(session.session_id)
    kept.end(77)

    assert resume(kept, session) is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert (len(kept), kept.partition_count) == (0, 0)


@pytest.mark.parametrize("takes_ids", [False, True])
def test_session_cannot_switch_between_topic_names_and_ids(takes_ids):
    kept = sessions()
    session = kept.open(asking(A), takes_ids=takes_ids, now_ms=NOW)

    assert resume(kept, session, takes_ids=not takes_ids) is ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
    assert resume(kept, session) is session


def test_partitions_are_added_changed_and_forgotten():
    kept = sessions()
    session = kept.open(asking(A, B), takes_ids=False, now_ms=NOW)

    resume(kept, session, requested=asking(C) | asking(B, offset=5), forgotten=[A])

    assert [(key, part.requested) for key, part in session.partitions.items()] == [(B, 5), (C, 0)]
    assert kept.partition_count == 2


def test_partition_both_requested_and_forgotten_is_forgotten():
    kept = sessions()
    session = kept.open(asking(A), takes_ids=False, now_ms=NOW)

    resume(kept, session, requested=asking(B), forgotten=[B])

    assert list(session.partitions) == [A]


def test_session_without_partitions_is_closed():
    kept = sessions()
    session = kept.open(asking(A), takes_ids=False, now_ms=NOW)

    assert resume(kept, session, forgotten=[A]) is None
    assert resume(kept, session) is ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_updated_partition_remembers_its_sent_offsets():
    kept = sessions()
    session = kept.open(asking(A), takes_ids=False, now_ms=NOW)
    tell(session, A, 7)

    resume(kept, session, requested=asking(A, offset=7))

    assert not tell(session, A, 7)


def test_session_ids_are_unique():
    kept = sessions(ids=iter([5, 5, 5, 6]))

    ids = [kept.open(asking(A), takes_ids=False, now_ms=NOW).session_id for _ in range(2)]

    assert ids == [5, 6]


# --- incremental responses ----------------------------------------------------------------------------------------


def test_unchanged_partition_is_omitted():
    session = sessions().open(asking(A), takes_ids=False, now_ms=NOW)

    told = [tell(session, A, end) for end in (4, 4, 5)]

    assert told == [True, False, True]


@pytest.mark.parametrize("changed", [SentOffsets(5, 4, 0), SentOffsets(4, 5, 0), SentOffsets(4, 4, 1)])
def test_change_of_any_offset_includes_the_partition(changed):
    session = sessions().open(asking(A), takes_ids=False, now_ms=NOW)
    session.should_include(A, SentOffsets(4, 4, 0), has_records=False, force=False)

    assert session.should_include(A, changed, has_records=False, force=False)


def test_partition_with_records_is_always_included():
    session = sessions().open(asking(A), takes_ids=False, now_ms=NOW)

    assert [tell(session, A, 4, has_records=True) for _ in range(2)] == [True, True]


def test_partition_is_included_during_and_right_after_an_error():
    session = sessions().open(asking(A), takes_ids=False, now_ms=NOW)
    tell(session, A, 4)

    told = [tell(session, A, -1, force=True), tell(session, A, -1, force=True), tell(session, A, 4)]

    assert told == [True, True, True]


def test_partition_that_returned_records_moves_to_the_end():
    session = sessions().open(asking(A, B, C), takes_ids=False, now_ms=NOW)

    tell(session, A, 4, has_records=True)
    tell(session, B, 4)

    assert list(session.partitions) == [B, C, A]


def test_forgotten_partition_is_omitted():
    session = sessions().open(asking(A), takes_ids=False, now_ms=NOW)

    assert not tell(session, B, 4, has_records=True)
    assert list(session.partitions) == [A]


# --- eviction -----------------------------------------------------------------------------------------------------


def test_full_cache_opens_no_session_and_keeps_the_others():
    kept = sessions(sessions_max=1)
    first = kept.open(asking(A), takes_ids=False, now_ms=NOW)

    assert kept.open(asking(A, B), takes_ids=False, now_ms=NOW + FETCH_SESSION_IDLE_MS) is None
    assert resume(kept, first) is first
    assert kept.evictions == 0


def test_session_idle_for_two_minutes_is_evicted():
    kept = sessions(sessions_max=2)
    idle = kept.open(numbered(9), takes_ids=False, now_ms=NOW)
    used = kept.open(numbered(9), takes_ids=False, now_ms=NOW)
    resume(kept, used, now_ms=LATER)

    newcomer = kept.open(asking(A), takes_ids=False, now_ms=LATER)

    assert resume(kept, idle) is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert (resume(kept, used), resume(kept, newcomer)) == (used, newcomer)
    assert kept.evictions == 1


@pytest.mark.parametrize(("size", "has_room"), [(2, False), (3, False), (4, True)])
def test_smaller_session_older_than_two_minutes_is_evicted_even_if_active(size, has_room):
    kept = sessions(sessions_max=2)
    large = kept.open(numbered(9), takes_ids=False, now_ms=NOW)
    small = kept.open(numbered(3), takes_ids=False, now_ms=NOW)
    for session in (large, small):
        resume(kept, session, now_ms=LATER)

    newcomer = kept.open(numbered(size), takes_ids=False, now_ms=LATER)

    assert (newcomer is not None) == has_room
    assert resume(kept, large) is large
    assert (resume(kept, small) is small) == (not has_room)


def test_total_partition_count_is_limited():
    kept = sessions(sessions_max=9, partitions_max=10)

    found = [kept.open(numbered(size), takes_ids=False, now_ms=NOW) is not None for size in (11, 6, 5, 4)]

    assert found == [False, True, False, True]
    assert kept.partition_count == 10


def test_session_that_outgrows_the_limit_is_closed():
    kept = sessions(partitions_max=3)
    session = kept.open(numbered(2), takes_ids=False, now_ms=NOW)

    assert resume(kept, session, requested=numbered(4)) is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert kept.partition_count == 0
    assert kept.open(numbered(3), takes_ids=False, now_ms=NOW) is not None


def test_zero_slots_disable_sessions():
    assert sessions(sessions_max=0).open(asking(A), takes_ids=False, now_ms=NOW) is None


def test_oversized_topic_name_is_not_cached():
    kept = sessions()
    oversized = asking(("x" * 250, 0))

    assert kept.open(oversized, takes_ids=False, now_ms=NOW) is None
    session = kept.open(asking(("x" * 249, 0)), takes_ids=False, now_ms=NOW)
    assert resume(kept, session, requested=oversized) is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert (len(kept), kept.partition_count) == (0, 0)
