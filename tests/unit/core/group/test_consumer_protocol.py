"""The rules of the consumer protocol (KIP-848), one scenario each."""

import pytest

from exactlog.core.group import consumer_heartbeat
from exactlog.core.model.error_code import ErrorCode
from tests.support.consumer_group_runtime import ConsumerRuntime
from tests.support.group_runtime import REBALANCE_MS

SESSION_MS = 45_000
WEEK_MS = 7 * 24 * 3_600_000


@pytest.fixture
def group():
    return ConsumerRuntime()


@pytest.fixture
def revoking(group):
    """Member a, at epoch 2, must revoke partitions 2 and 3. Member b, at epoch 3, waits for them."""
    assert group.enter("a").assignment == group.of(0, 1, 2, 3)
    assert group.enter("b").assignment == {}
    response = group.beat("a", 2)
    assert (response.member_epoch, response.assignment) == (2, group.of(0, 1))
    return group


def member_ids(group):
    return [member.member_id for member in group.described().members]


def types(group):
    return [overview.group_type for overview in group.shard.groups()]


def test_partition_moves_only_after_its_owner_reports_the_revocation(revoking):
    group = revoking
    assert group.beat("a", 2, owned=group.of(0, 1, 2)).member_epoch == 2
    assert group.beat("b", 3).assignment is None
    assert group.described().state == "Reconciling"

    assert group.beat("a", 2, owned=group.of(0, 1)).member_epoch == 3
    assert group.beat("b", 3).assignment == group.of(2, 3)
    assert group.described().state == "Stable"


def test_heartbeat_of_a_stable_member_writes_nothing(group):
    group.enter("a")
    written = len(group.log)
    group.topics.put("other", 1)

    assert group.beat("a", 2).assignment is None
    assert len(group.log) == written


@pytest.mark.parametrize("restarts", [False, True])
def test_member_that_does_not_revoke_is_removed_after_its_rebalance_timeout(revoking, restarts):
    group = revoking
    if restarts:
        group.crash()
    group.advance(REBALANCE_MS - 1)
    assert group.beat("a", 2).error_code is ErrorCode.NONE
    group.advance(1)

    assert group.beat("a", 2).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.beat("b", 3).assignment == group.of(0, 1, 2, 3)


def test_silent_member_is_removed_after_the_session_timeout(group):
    group.enter("a")
    group.crash()
    group.advance(SESSION_MS - 1)
    assert member_ids(group) == ["a"]
    group.advance(1)
    assert (group.described().state, group.due) == ("Empty", {})


def test_previous_epoch_is_accepted_only_with_partitions_that_are_still_assigned(revoking):
    group = revoking
    group.beat("a", 2, owned=group.of(0, 1))

    assert group.beat("a", 2, owned=group.of(0, 1)).member_epoch == 3
    for epoch, owned in ((2, group.of(0, 2)), (2, None), (1, {}), (4, {})):
        assert group.beat("a", epoch, owned=owned).error_code is ErrorCode.FENCED_MEMBER_EPOCH


def test_static_member_returns_to_its_partitions_without_a_rebalance(group):
    group.enter("a", instance_id="i")
    assert group.enter("b", instance_id="i").error_code is ErrorCode.UNRELEASED_INSTANCE_ID
    assert group.beat("a", -2, instance_id="i").member_epoch == -2

    response = group.enter("b", instance_id="i")

    assert (response.member_epoch, response.assignment, member_ids(group)) == (2, group.of(0, 1, 2, 3), ["b"])
    assert group.beat("a", 2, instance_id="i").error_code is ErrorCode.FENCED_INSTANCE_ID


def test_assignment_follows_topics_that_appear_grow_and_vanish(group):
    assert group.enter("a", topic_names=("new",)).assignment == {}
    group.topics.put("new", 1)
    assert group.beat("a", 2).assignment == group.of(0, topic="new")
    group.topics.put("new", 2)
    group.crash()
    assert group.beat("a", 3).assignment == group.of(0, 1, topic="new")
    group.topics.put("new", 0)
    group.topics.put("new", 2)
    assert group.beat("a", 4).assignment == {}
    assert group.beat("a", 4, owned={}).assignment == group.of(0, 1, topic="new")


def test_regex_member_never_receives_a_topic_that_it_may_not_describe(group):
    group.enter("a", topic_names=(), regex="s.*")
    group.enter("b", topic_names=(), regex="s.*")
    group.topics.put("secret", 2)
    epoch = group.beat("a", 2).member_epoch

    group.topics.denied = frozenset({"secret"})
    assert group.beat("b", 3).assignment is None
    group.topics.denied = frozenset()
    assert group.beat("a", epoch).assignment == group.of(0, 1, topic="secret")


def test_large_group_computes_one_assignment_per_interval(group, monkeypatch):
    monkeypatch.setattr(consumer_heartbeat, "IMMEDIATE_ASSIGNMENT_MEMBERS_MAX", 1)
    epochs = [group.enter(member_id).member_epoch for member_id in "abcd"]
    assert (epochs, group.described().state) == ([2, 3, 3, 3], "Assigning")
    group.advance(1_000)
    assert group.beat("d", 3).member_epoch == 5


def test_size_limits_reject_a_new_member_and_write_nothing(monkeypatch):
    group = ConsumerRuntime(consumer_members_max=1)
    group.enter("a")
    written = len(group.log)
    assert group.enter("b").error_code is ErrorCode.GROUP_MAX_SIZE_REACHED
    monkeypatch.setattr(consumer_heartbeat, "GROUP_METADATA_BYTES_MAX", 1_000)
    assert group.beat("a", 2, topic_names=("x" * 1_000,)).error_code is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert len(group.log) == written


@pytest.mark.parametrize("commit", [ConsumerRuntime.commit_offset, ConsumerRuntime.commit_in_transaction])
def test_old_epoch_may_commit_only_partitions_owned_since_then(revoking, commit):
    group = revoking

    def error(member_id, epoch, *partitions):
        offsets = group.offsets_of(*partitions)
        waiting = commit(group, offsets, member_id=member_id, generation_id=epoch, understands_missing_group=True)
        return waiting.outcome.errors[0]

    assert error("a", 2, 0, 3) is ErrorCode.NONE
    group.beat("a", 2, owned=group.of(0, 1))
    assert error("a", 2, 0) is ErrorCode.NONE
    assert error("a", 2, 0, 3) is error("a", 4, 0) is ErrorCode.STALE_MEMBER_EPOCH
    group.beat("b", -1)
    assert error("b", 3, 3) is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.beat("a", 3).assignment == group.of(0, 1, 2, 3)
    assert error("a", 2, 3) is ErrorCode.STALE_MEMBER_EPOCH


def test_current_epoch_may_commit_no_partition_of_another_member_in_a_transaction(revoking):
    group = revoking

    def error(commit, *partitions):
        waiting = commit(group.offsets_of(*partitions), member_id="a", generation_id=3, understands_missing_group=True)
        return waiting.outcome.errors[0]

    group.beat("a", 2, owned=group.of(0, 1))
    assert error(group.commit_in_transaction, 0, 3) is ErrorCode.NONE, "the next owner waits for this transaction"
    assert group.beat("b", 3).assignment == group.of(2, 3)
    assert [error(group.commit_in_transaction, 0, 3) for _ in range(2)] == [ErrorCode.ILLEGAL_GENERATION] * 2
    assert error(group.commit_in_transaction, 0, 1) is error(group.commit_offset, 3) is ErrorCode.NONE


def test_empty_group_changes_protocol_in_both_directions_and_keeps_its_offsets(group):
    (classic,) = group.stable_group(1)
    group.commit_offset(5, member_id=classic, generation_id=1)
    assert group.enter("a").error_code is ErrorCode.GROUP_ID_NOT_FOUND
    group.leave(classic)

    assert group.enter("a").error_code is ErrorCode.NONE
    group.crash()
    assert (types(group), group.offset()) == (["consumer"], 5)
    assert group.join().error_code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    group.beat("a", -1)
    assert group.join(session_timeout_ms=1).error_code is ErrorCode.INVALID_SESSION_TIMEOUT
    assert types(group) == ["consumer"]

    group.join()
    assert types(group) == ["classic"]
    group.crash()
    assert (types(group), group.offset()) == (["classic"], 5)


def test_offsets_expire_a_retention_after_the_last_member_left():
    group = ConsumerRuntime(consumer_session_timeout_ms=2 * WEEK_MS)
    group.commit_offset(5)
    group.commit_offset(6, topic="unread")
    group.enter("a")
    group.advance(WEEK_MS)
    group.expire_offsets()
    assert (group.offset(), group.offset("unread")) == (5, None)

    group.beat("a", -1)
    group.crash()
    group.advance(WEEK_MS - 1)
    group.expire_offsets()
    assert group.offset() == 5
    group.advance(1)
    group.expire_offsets()
    assert (group.offset(), types(group)) == (None, [])


def test_group_and_subscribed_offsets_are_deleted_only_without_members(group):
    group.commit_offset(5)
    group.enter("a", topic_names=(), regex="c.*")
    assert group.delete_offsets("cal").partitions == (ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC,)
    assert group.delete_group() is ErrorCode.NON_EMPTY_GROUP

    group.beat("a", -1)
    assert group.delete_group() is ErrorCode.NONE
    assert (types(group), list(group.shard.live_records())) == ([], [])
