"""A group with members changes its protocol."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.consumer_protocol_format import decode_assignment, encode_assignment
from tests.support.consumer_group_runtime import ConsumerRuntime
from tests.support.group_runtime import REBALANCE_MS, SESSION_MS
from tests.support.subscriptions import subscription

REJOIN = ErrorCode.REBALANCE_IN_PROGRESS
OLD = "c-id1"


def owning(*owned, name="range"):
    return ((name, subscription("cal", owned)),)


def assignment(*indexes):
    return encode_assignment(TopicPartition("cal", index) for index in indexes)


EVERYTHING = assignment(0, 1, 2, 3)


def classic_group(*, protocols=None, assigned=EVERYTHING, instance_id=None, **limits):
    group = ConsumerRuntime(**limits)
    joining = group.join(protocols=protocols or owning(), instance_id=instance_id)
    group.advance(0)
    member_id = joining.outcome.member_id
    group.sync(member_id, 1, {member_id: assigned})
    return group


def rejoin(group, *owned):
    generation = group.join(member_id=OLD, protocols=owning(*owned)).outcome.generation_id
    return generation, [index for _, index in decode_assignment(group.sync(OLD, generation).outcome.assignment)]


def overview(group):
    (only,) = group.shard.groups()
    return only.group_type, only.state


def test_classic_member_commits_and_revokes_before_its_partitions_move():
    group = classic_group()
    assert group.enter("a", assignor="range").assignment == {}
    group.crash()

    assert group.heartbeat(OLD, 1) is REJOIN
    assert rejoin(group, 0, 1, 2, 3) == (1, [2, 3])
    assert group.beat("a", 2).assignment is None
    group.commit_offset(5, member_id=OLD, generation_id=1)
    assert rejoin(group, 2, 3) == (2, [2, 3])
    group.commit_offset(6, member_id=OLD, generation_id=1)

    assert group.beat("a", 2).assignment == group.of(0, 1)
    assert (overview(group), group.offset()) == (("consumer", "Stable"), 5)


def test_upgrade_withholds_partitions_that_a_cooperative_member_is_revoking():
    group = classic_group(protocols=owning(0, 1, 2, 3), assigned=assignment(2, 3))

    assert group.enter("a", assignor="range").assignment == {}
    rejoin(group, 2, 3)
    assert group.beat("a", 2).assignment == group.of(0, 1)


def test_upgrade_makes_a_waiting_member_retry():
    group = classic_group()
    waiting = group.join(protocols=owning())
    group.enter("a")

    assert waiting.error_code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert {each.member_id for each in group.described().members} == {OLD, "a"}


@pytest.mark.parametrize("crashes", [False, True])
def test_downgraded_group_rebalances_and_removes_a_member_that_does_not_rejoin(crashes):
    group = classic_group()
    group.enter("a")
    rejoin(group)
    group.beat("a", -1)
    if crashes:
        group.crash()

    assert overview(group) == ("classic", "PreparingRebalance")
    for _ in range(6):
        assert group.heartbeat(OLD, 2) is REJOIN
        group.advance(REBALANCE_MS // 6)
    assert overview(group) == ("classic", "Empty")


def test_classic_member_that_only_sends_heartbeats_loses_its_partitions():
    group = classic_group()
    group.enter("a")
    for _ in range(6):
        assert group.heartbeat(OLD, 1) is REJOIN
        group.advance(REBALANCE_MS // 6)

    assert group.beat("a", 2).assignment == group.of(0, 1, 2, 3)


def test_expired_classic_member_cannot_return_with_its_partitions():
    group = classic_group()
    group.enter("a")
    group.advance(SESSION_MS)

    assert group.join(member_id=OLD, protocols=owning(0)).error_code is ErrorCode.UNKNOWN_MEMBER_ID


def test_static_member_keeps_its_partitions_in_both_directions():
    group = classic_group(instance_id="i")
    assert group.enter("a", instance_id="i").assignment == group.of(0, 1, 2, 3)
    assert group.heartbeat("i-id1", 1, instance_id="i") is ErrorCode.FENCED_INSTANCE_ID
    assert group.heartbeat("", 1, instance_id="i") is ErrorCode.UNKNOWN_MEMBER_ID

    back = group.join(protocols=owning(), instance_id="i").outcome
    assert group.sync(back.member_id, back.generation_id).outcome.assignment == EVERYTHING
    assert group.heartbeat(back.member_id, back.generation_id) is REJOIN
    assert overview(group) == ("classic", "PreparingRebalance")


def test_classic_members_get_new_partitions_if_the_policy_forbids_the_downgrade():
    group = classic_group(migration_policy="upgrade")
    group.enter("a")
    group.beat("a", -1)
    generation, _ = rejoin(group)
    assert group.heartbeat(OLD, generation) is ErrorCode.NONE
    group.topics.put("cal", 5)

    assert group.heartbeat(OLD, generation) is REJOIN
    assert rejoin(group) == (generation + 1, [0, 1, 2, 3, 4])


WITH_USER_DATA = EVERYTHING[:-4] + b"\0\0\0\1x"


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"migration_policy": "disabled"}, ErrorCode.GROUP_ID_NOT_FOUND),
        ({"migration_policy": "downgrade"}, ErrorCode.GROUP_ID_NOT_FOUND),
        ({"assigned": b"malformed"}, ErrorCode.GROUP_ID_NOT_FOUND),
        ({"assigned": WITH_USER_DATA, "protocols": owning(name="stream")}, ErrorCode.GROUP_ID_NOT_FOUND),
        ({"consumer_members_max": 1}, ErrorCode.GROUP_MAX_SIZE_REACHED),
    ],
)
def test_rejected_upgrade_changes_nothing(options, error):
    group = classic_group(**options)
    before = (list(group.log), dict(group.due))

    assert group.enter("a").error_code is error
    assert (group.log, group.due) == before
    assert overview(group) == ("classic", "Stable")


def test_user_data_of_a_standard_assignor_does_not_prevent_the_upgrade():
    group = classic_group(assigned=WITH_USER_DATA, protocols=owning(name="cooperative-sticky"))

    assert group.enter("a").error_code is ErrorCode.NONE


def test_disabled_migration_rejects_a_classic_member():
    group = ConsumerRuntime(migration_policy="disabled")
    group.enter("a")

    assert group.join(protocols=owning()).error_code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
