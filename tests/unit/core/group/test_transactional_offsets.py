"""TxnOffsetCommit: offsets are pending until their transaction commits, and later commits can supersede them."""

from uuid import UUID

import pytest

from exactlog.core.group import committed_offsets
from exactlog.core.group.requests import CommittedOffset, NewOffset
from exactlog.core.model.decisions import ProducerIdentity
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from tests.support.group_runtime import GroupRuntime, Marker, PendingRecord

RETENTION_MS = 7 * 24 * 60 * 60 * 1_000
CAL = TopicPartition("cal", 0)


@pytest.fixture(params=["live", "crashed", "rewritten", "trimmed"])
def after(request):
    """Return a step that keeps the live state, reloads it, or rewrites the log and reloads it.

    Results must be the same in all cases. "trimmed" also deletes the records before the rewrite, up to the last stable
    offset.
    """

    def settle(group):
        if request.param in {"rewritten", "trimmed"}:
            start = len(group.log)
            rewrite(group)
            if request.param == "trimmed":
                del group.log[: min(start, last_stable(group.log))]
        if request.param != "live":
            group.crash()

    return settle


def last_stable(log):
    """Return the log position of the first record of the oldest open transaction."""
    begun = {}
    for place, entry in enumerate(log):
        if isinstance(entry, PendingRecord):
            begun.setdefault(entry.producer_id, place)
        elif isinstance(entry, Marker):
            begun.pop(entry.producer_id, None)
    return min(begun.values(), default=len(log))


def rewrite(group):
    """Append what a log rewrite would: all live records, followed by the pending ones."""
    live = list(group.shard.live_records())
    group.log += [(record.encode_key(), record.encode_value()) for record in live]
    group.log += [PendingRecord(record, producer_id) for producer_id, record in group.shard.pending_records(live)]


def errors_of(waiting):
    return waiting.outcome.errors


# --- pending offsets ----------------------------------------------------------------------------------------------


def test_offset_is_visible_once_its_transaction_commits(after):
    group = GroupRuntime()
    group.commit_offset(5)
    assert errors_of(group.commit_in_transaction(42)) == (ErrorCode.NONE,)
    after(group)
    assert (group.offset(), group.unstable()) == (5, {"cal"})

    group.end_transaction()
    after(group)
    assert (group.offset(), group.unstable()) == (42, set())


def test_aborted_offset_is_discarded(after):
    group = GroupRuntime()
    group.commit_offset(5)
    group.commit_in_transaction(42)
    after(group)
    group.end_transaction(is_commit=False)
    after(group)
    assert (group.offset(), group.unstable()) == (5, set())


def test_pending_offset_and_marker_take_effect_only_when_their_records_commit():
    group = GroupRuntime()
    group.commits_at_once = False
    waiting = group.commit_in_transaction(42)
    assert (waiting.outcome, group.unstable()) == (None, set())
    group.commit()
    assert (errors_of(waiting), group.unstable()) == ((ErrorCode.NONE,), {"cal"})
    group.end_transaction()
    assert (group.offset(), group.unstable()) == (None, {"cal"})
    group.commit()
    assert (group.offset(), group.unstable()) == (42, set())


def test_offset_keeps_its_epoch_metadata_and_topic_id(after):
    group = GroupRuntime()
    group.commit_in_transaction((NewOffset(CAL, 42, 5, "note", UUID(int=7)),))
    after(group)
    group.end_transaction()
    expected = CommittedOffset(42, 5, "note", group.now_ms, topic_id=UUID(int=7), is_transactional=True)
    assert group.shard.offsets("g") == {CAL: expected}


def test_marker_ends_only_its_own_producers_offsets():
    group = GroupRuntime()
    group.commit_in_transaction(1, producer_id=1, topic="a")
    group.commit_in_transaction(2, producer_id=2, topic="b")
    group.commit_in_transaction(3, producer_id=1, topic="c", group_id="other")
    group.end_transaction(producer_id=1)
    assert (group.offset("a"), group.offset("b"), group.offset("c", group_id="other")) == (1, None, 3)
    assert group.unstable() == {"b"}


def test_transactional_offset_records_carry_the_producer_identity():
    group = GroupRuntime()
    decisions = []
    carry_out = group.carry_out
    group.carry_out = lambda decision: (decisions.append(decision), carry_out(decision))
    group.commit_in_transaction(42, producer_id=7)
    group.commit_offset(42)
    assert [decision.producer for decision in decisions] == [ProducerIdentity(7, 0), None]


def test_failed_write_rolls_back_pending_offsets_and_markers():
    group = GroupRuntime()
    group.commit_in_transaction(1, topic="a")
    group.commits_at_once = False
    later = group.commit_in_transaction(2, topic="b")
    group.end_transaction()
    group.fail_round()
    assert later.failure is ErrorCode.NOT_COORDINATOR
    assert (group.unstable(), group.offset("a"), group.state()) == ({"a"}, None, "Empty")
    group.end_transaction()
    group.commit()
    assert (group.offset("a"), group.offset("b")) == (1, None)


def test_offset_delete_after_a_failed_write_sees_pending_offsets():
    group = GroupRuntime()
    group.commit_in_transaction(1)
    group.commits_at_once = False
    group.commit_offset(2)
    group.fail_round()
    group.commits_at_once = True
    group.delete_offsets("cal")
    assert group.unstable() == set()


# --- competing commits --------------------------------------------------------------------------------------------


def test_later_plain_commit_supersedes_a_pending_offset(after):
    group = GroupRuntime()
    group.commit_in_transaction(42)
    group.commit_offset(5)
    after(group)
    assert (group.offset(), group.unstable()) == (5, {"cal"}), "unstable until the transaction ends"
    group.end_transaction()
    after(group)
    assert (group.offset(), group.unstable()) == (5, set())


def test_pending_offset_supersedes_an_earlier_plain_commit(after):
    group = GroupRuntime()
    group.commit_in_transaction(41)
    group.commit_offset(5)
    group.commit_in_transaction(42)
    after(group)
    group.end_transaction()
    after(group)
    assert group.offset() == 42


@pytest.mark.parametrize("first_to_end", [1, 2])
def test_offset_written_last_wins_whichever_transaction_ends_first(after, first_to_end):
    group = GroupRuntime()
    group.commit_in_transaction(1, producer_id=1)
    group.commit_in_transaction(2, producer_id=2)
    after(group)
    group.end_transaction(first_to_end)
    after(group)
    group.end_transaction(3 - first_to_end)
    after(group)
    assert (group.offset(), group.unstable()) == (2, set())


def test_second_write_of_a_transaction_supersedes_one_in_between(after):
    group = GroupRuntime()
    group.commit_in_transaction(1, producer_id=1)
    group.commit_in_transaction(2, producer_id=2)
    group.commit_in_transaction(3, producer_id=1)
    after(group)
    group.end_transaction(1)
    group.end_transaction(2)
    after(group)
    assert group.offset() == 3


def test_earlier_offset_wins_if_the_later_transaction_aborts(after):
    group = GroupRuntime()
    group.commit_in_transaction(1, producer_id=1)
    group.commit_in_transaction(2, producer_id=2)
    group.end_transaction(2, is_commit=False)
    after(group)
    group.end_transaction(1)
    after(group)
    assert group.offset() == 1


def test_rewrite_interrupted_at_any_record_changes_nothing():
    def story(told_anew):
        group = GroupRuntime()
        for topic in ("a", "b", "c"):
            group.commit_offset(5, topic=topic)
        group.now_ms += 1
        group.commit_in_transaction(1, producer_id=1, topic="a")
        group.commit_in_transaction(2, producer_id=2, topic="a")
        group.commit_in_transaction(3, producer_id=2, topic="b")
        group.commit_in_transaction(4, producer_id=1, topic="b")
        group.commit_in_transaction(5, producer_id=1, topic="c")
        group.commit_offset(6, topic="c")
        length = len(group.log)
        rewrite(group)
        assert len(group.log) == length + 7, "superseded offsets are omitted"
        del group.log[length + told_anew :]
        group.crash()
        group.end_transaction(2)
        group.end_transaction(1)
        return [group.offset(topic) for topic in ("a", "b", "c")]

    assert [story(told_anew) for told_anew in range(8)] == [[2, 4, 6]] * 8


# --- deletion and expiry ------------------------------------------------------------------------------------------


def test_deleting_an_offset_drops_its_pending_offsets(after):
    group = GroupRuntime()
    group.commit_in_transaction(1, producer_id=1)
    group.commit_in_transaction(2, producer_id=2)
    group.commit_in_transaction(3, producer_id=2, topic="kept")
    assert group.delete_offsets("cal").partitions == (ErrorCode.NONE,)
    after(group)
    assert group.unstable() == {"kept"}
    group.end_transaction(1)
    group.end_transaction(2)
    after(group)
    assert (group.offset(), group.offset("kept")) == (None, 3)


def test_deleting_a_group_drops_its_pending_offsets(after):
    group = GroupRuntime()
    group.commit_offset(1, topic="a")
    group.commit_in_transaction(2)
    assert group.delete_group() is ErrorCode.NONE
    after(group)
    group.end_transaction()
    after(group)
    assert (group.state(), group.offset(), group.offset("a"), group.unstable()) == (None, None, None, set())


def test_deleting_a_topic_drops_its_pending_offsets():
    group = GroupRuntime()
    group.commit_in_transaction(1, topic="gone")
    group.commit_in_transaction(2, topic="kept")
    group.carry_out(group.shard.delete_topic("gone", now_ms=group.now_ms))
    group.end_transaction()
    assert (group.offset("gone"), group.offset("kept")) == (None, 2)


@pytest.mark.parametrize("stored_id", [None, 1, 2])
def test_pending_offset_of_a_recreated_topic_is_kept(stored_id):
    group = GroupRuntime()
    if stored_id is not None:
        group.commit_offset((NewOffset(CAL, 1, -1, "", UUID(int=stored_id)),))
    group.commit_in_transaction((NewOffset(CAL, 2, -1, "", UUID(int=2)),))
    group.carry_out(group.shard.delete_topic("cal", topic_id=UUID(int=1), now_ms=group.now_ms))
    group.end_transaction()
    assert group.offset() == 2


def test_offset_does_not_expire_while_its_partition_has_a_pending_one():
    group = GroupRuntime(offsets_retention_ms=RETENTION_MS)
    group.commit_offset(1)
    group.commit_offset(2, topic="idle")
    group.commit_in_transaction(3)
    group.advance(RETENTION_MS)
    group.expire_offsets()
    assert (group.offset(), group.offset("idle"), group.state()) == (1, None, "Empty")
    group.end_transaction(is_commit=False)
    group.expire_offsets()
    assert (group.offset(), group.state()) == (None, None)


def test_group_does_not_expire_while_it_has_pending_offsets():
    group = GroupRuntime(offsets_retention_ms=RETENTION_MS)
    group.commit_in_transaction(3)
    group.advance(RETENTION_MS)
    group.expire_offsets()
    assert group.state() == "Empty"
    group.end_transaction()
    assert group.offset() == 3


def expire_after_a_year(group):
    group.advance(52 * RETENTION_MS)
    group.expire_offsets()


def test_transactional_offset_keeps_all_offsets_of_its_group(after):
    group = GroupRuntime()
    group.commit_offset(1, topic="quiet")
    group.commit_offset(2, group_id="other")
    group.commit_in_transaction(3)
    group.end_transaction()
    after(group)
    expire_after_a_year(group)
    assert (group.offset(), group.offset("quiet"), group.offset(group_id="other")) == (3, 1, None)


@pytest.mark.parametrize("retention_ms", [None, 1_000])
def test_transactional_offset_is_kept_after_a_reset(after, retention_ms):
    group = GroupRuntime()
    group.commit_in_transaction(3)
    group.end_transaction()
    after(group)
    group.commit_offset(1, retention_ms=retention_ms)
    after(group)
    expire_after_a_year(group)
    assert group.offset() == 1


@pytest.mark.parametrize(("is_commit", "kept"), [(True, 4), (False, None)])
def test_offset_that_supersedes_a_pending_one_is_kept_if_that_commits(after, is_commit, kept):
    group = GroupRuntime()
    group.commit_in_transaction(3)
    group.commit_offset(4)
    after(group)
    group.end_transaction(is_commit=is_commit)
    after(group)
    expire_after_a_year(group)
    assert group.offset() == kept


def test_deleted_group_is_no_longer_kept(after):
    group = GroupRuntime()
    group.commit_in_transaction(3)
    group.end_transaction()
    group.delete_group()
    group.commit_offset(1)
    after(group)
    expire_after_a_year(group)
    assert (group.offset(), group.state()) == (None, None)


@pytest.mark.parametrize(("group_id", "kept"), [("g", None), ("exactlog-sink-a", 3), ("a.exactlog-redrive", 3)])
def test_kafka_expiry_keeps_only_the_groups_that_are_exempt_by_name(group_id, kept):
    group = GroupRuntime(keeps_transactional_offsets=False)
    group.commit_in_transaction(3, group_id=group_id)
    group.end_transaction()
    expire_after_a_year(group)
    assert group.offset(group_id=group_id) == kept


# --- membership checks --------------------------------------------------------------------------------------------


def test_member_commits_in_its_generation():
    group = GroupRuntime()
    member = group.stable_group(1)[0]
    assert errors_of(group.commit_in_transaction(42, member_id=member, generation_id=1)) == (ErrorCode.NONE,)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"member_id": "stranger", "generation_id": 1}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"member_id": "stranger"}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"generation_id": 1}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"group_instance_id": "nobody"}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"group_instance_id": "static", "generation_id": 1}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"group_instance_id": "static", "member_id": "stranger"}, ErrorCode.FENCED_INSTANCE_ID),
    ],
)
def test_unknown_or_fenced_member_is_rejected(fields, expected):
    group = GroupRuntime()
    group.stable_group(1, group_instance_id="static")
    assert errors_of(group.commit_in_transaction(42, **fields)) == (expected,)
    assert group.unstable() == set()


@pytest.mark.parametrize("generation_id", [-1, 0, 2])
def test_wrong_generation_is_rejected(generation_id):
    group = GroupRuntime()
    member = group.stable_group(1)[0]
    rejected = group.commit_in_transaction(42, member_id=member, generation_id=generation_id)
    assert errors_of(rejected) == (ErrorCode.ILLEGAL_GENERATION,)


def test_empty_group_accepts_any_commit_without_a_generation():
    group = GroupRuntime()
    group.commit_offset(1)
    assert group.state() == "Empty"
    assert errors_of(group.commit_in_transaction(42, member_id="stranger")) == (ErrorCode.NONE,)
    rejected = group.commit_in_transaction(42, member_id="stranger", generation_id=0)
    assert errors_of(rejected) == (ErrorCode.UNKNOWN_MEMBER_ID,)


def test_commit_without_member_fields_is_not_checked():
    group = GroupRuntime()
    group.stable_group(1)
    assert errors_of(group.commit_in_transaction(42)) == (ErrorCode.NONE,)


@pytest.mark.parametrize(
    ("understands", "expected"), [(False, ErrorCode.ILLEGAL_GENERATION), (True, ErrorCode.GROUP_ID_NOT_FOUND)]
)
def test_commit_with_a_generation_to_a_missing_group_is_rejected(understands, expected):
    group = GroupRuntime()
    rejected = group.commit_in_transaction(42, generation_id=0, understands_missing_group=understands)
    assert errors_of(rejected) == (expected,)
    assert group.state() is None


def test_transactional_offsets_are_accepted_and_resolved_during_a_rebalance():
    """In Redpanda #5543 and #6423, transactional offsets stayed pending forever if their group rebalanced."""
    group = GroupRuntime()
    leader, other = group.stable_group(2)
    group.commit_in_transaction(1, member_id=leader, generation_id=group.generation_id, topic="stable")

    group.join(member_id=leader, protocols=(("range", b"changed"),))
    assert group.state() == "PreparingRebalance"
    preparing = group.commit_in_transaction(
        2, member_id=other, generation_id=group.generation_id, producer_id=2, topic="preparing"
    )
    group.end_transaction(1)
    assert group.offset("stable") == 1

    group.join(member_id=other)
    assert group.state() == "CompletingRebalance"
    completing = group.commit_in_transaction(
        3, member_id=other, generation_id=group.generation_id, producer_id=3, topic="completing"
    )
    plain = group.commit_offset(4, member_id=other, generation_id=group.generation_id)
    assert errors_of(plain) == (ErrorCode.REBALANCE_IN_PROGRESS,)
    group.end_transaction(2)
    group.end_transaction(3)
    assert errors_of(preparing) == errors_of(completing) == (ErrorCode.NONE,)
    assert (group.offset("preparing"), group.offset("completing"), group.unstable()) == (2, 3, set())
    assert group.state() == "CompletingRebalance"


def test_transactional_commit_does_not_extend_the_session():
    group = GroupRuntime()
    member = group.stable_group(1)[0]
    due = dict(group.due)
    group.now_ms += 1_000
    group.commit_in_transaction(42, member_id=member, generation_id=1)
    assert group.due == due


def test_oversized_metadata_fails_only_its_partition():
    group = GroupRuntime(offset_metadata_bytes_max=4)
    offsets = (NewOffset(CAL, 1, -1, "short"), NewOffset(TopicPartition("b", 0), 2, -1, "four"))
    rejected = group.commit_in_transaction(offsets)
    assert errors_of(rejected) == (ErrorCode.OFFSET_METADATA_TOO_LARGE, ErrorCode.NONE)
    assert group.unstable() == {"b"}


# --- memory limit -------------------------------------------------------------------------------------------------


def test_pending_offset_bytes_are_limited(monkeypatch):
    monkeypatch.setattr(committed_offsets, "PENDING_OFFSETS_BYTES_MAX", 3_000)
    group = GroupRuntime()
    taken = [errors_of(group.commit_in_transaction(1, producer_id=number)) for number in range(6)]
    assert taken == [(ErrorCode.NONE,)] * 5 + [(ErrorCode.COORDINATOR_NOT_AVAILABLE,)]
    group.end_transaction(0)
    text = (NewOffset(CAL, 1, -1, "!"),)
    assert errors_of(group.commit_in_transaction(text)) == (ErrorCode.COORDINATOR_NOT_AVAILABLE,), "metadata counts"
    assert errors_of(group.commit_in_transaction(1)) == (ErrorCode.NONE,)


def test_ended_transactions_free_their_pending_bytes(after):
    group = GroupRuntime()
    for number in range(4):
        group.commit_in_transaction((NewOffset(CAL, 1, -1, "x" * number),), producer_id=number)
        group.commit_in_transaction((NewOffset(CAL, 2, -1, "y"),), producer_id=number)
        group.commit_in_transaction(3, producer_id=number, topic="deleted")
    after(group)
    group.delete_offsets("deleted")
    for number in range(4):
        group.end_transaction(number, is_commit=number > 2)
    after(group)
    assert group.shard._latest.pending.size_bytes == group.shard._committed.pending.size_bytes == 0
    assert not group.shard._latest.pending
