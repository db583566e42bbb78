"""A classic consumer group rejects a member's first transactional commit of a partition that it has lost."""

import struct

import pytest

from exactlog.core.group.requests import NewOffset
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.limits import REMEMBERED_GENERATIONS_MAX
from exactlog.core.protocol.consumer_protocol_format import encode_assignment, encode_subscription
from tests.support.group_runtime import GroupRuntime

ACCEPTED = ErrorCode.NONE
REJECTED = ErrorCode.ILLEGAL_GENERATION


def subscription(claimed):
    owned = struct.pack(f">ih3si{len(claimed)}i", 1, 3, b"cal", len(claimed), *claimed)
    return encode_subscription(["cal"])[:-4] + owned


class Group(GroupRuntime):
    """The members "a", "b" and "c". Each has a list of partitions in a generation, or else bytes of its own."""

    def __init__(self, *generations, protocol_type="consumer"):
        super().__init__()
        self.protocol_type = protocol_type
        self.ids = dict(zip("abc", self.stable_group(3, protocol_type=protocol_type), strict=True))
        for generation in generations:
            self.rebalance(generation)

    def rejoin(self, claims_of_a=()):
        for name, member_id in self.ids.items():
            protocols = (("range", subscription(claims_of_a if name == "a" else ())),)
            self.join(member_id=member_id, protocols=protocols, protocol_type=self.protocol_type)

    def rebalance(self, generation, claims_of_a=()):
        self.rejoin(claims_of_a)
        assignments = {
            self.ids[name]: own if isinstance(own, bytes) else encode_assignment(TopicPartition("cal", n) for n in own)
            for name, own in generation.items()
        }
        assert self.sync(self.ids["a"], self.generation_id, assignments).error_code is ErrorCode.NONE

    def outcome(self, name="a", partitions=(0,), **fields):
        offsets = tuple(NewOffset(TopicPartition("cal", each), 7, -1, "") for each in partitions)
        member = {"member_id": self.ids[name], "generation_id": self.generation_id}
        return self.commit_in_transaction(offsets, **member, **fields).outcome

    def error(self, name="a", partitions=(0,), **fields):
        [error] = set(self.outcome(name, partitions, **fields).errors)
        return error


@pytest.fixture
def moved():
    """A group in which partition 0 has moved from "a" to "b"."""
    return Group({"a": [0, 1]}, {"a": [1], "b": [0]})


HISTORIES = {
    "moved": ([{"a": [0]}, {"b": [0]}], REJECTED),
    "moved cooperatively": ([{"a": [0]}, {}, {"b": [0]}], REJECTED),
    "moved twice": ([{"a": [0]}, {"b": [0]}, {"c": [0]}, {"c": [0]}], REJECTED),
    "being revoked from the next holder": ([{"a": [0]}, {"b": [0]}, {}], REJECTED),
    "being revoked": ([{"a": [0]}, {}], ACCEPTED),
    "being revoked after another holder": ([{"b": [0]}, {"a": [0]}, {}], ACCEPTED),
    "returned": ([{"a": [0]}, {"b": [0]}, {"a": [0]}], ACCEPTED),
    "shared": ([{"a": [0]}, {"a": [0], "b": [0]}], ACCEPTED),
    "never held": ([{"a": [1], "b": [0]}, {"b": [0, 1]}], ACCEPTED),
    "own format is unknown": ([{"a": [0]}, {"a": b"\xff", "b": [0]}], ACCEPTED),
    "other format is unknown": ([{"a": [0]}, {"b": b"\x00\x01tasks"}], ACCEPTED),
    "oldest remembered": ([{"a": [0]}, *[{"b": [0]}] * (REMEMBERED_GENERATIONS_MAX - 1)], REJECTED),
    "forgotten": ([{"a": [0]}, *[{"b": [0]}] * REMEMBERED_GENERATIONS_MAX], ACCEPTED),
}


@pytest.mark.parametrize("history", HISTORIES)
def test_commit_is_rejected_only_if_the_member_has_lost_the_partition(history):
    generations, expected = HISTORIES[history]
    assert Group(*generations).error() is expected


@pytest.mark.parametrize("later", [[], [{"b": [0]}]])
def test_claimed_partition_counts_as_held(later):
    group = Group({"b": [0]})
    group.rebalance({}, claims_of_a=[0])
    for generation in later:
        group.rebalance(generation)

    assert group.error() is REJECTED


def test_claim_counts_before_the_leader_has_assigned():
    group = Group({"b": [0]})
    assert group.error() is ACCEPTED
    group.rejoin(claims_of_a=[0])

    assert group.error() is REJECTED


def test_holder_commits_until_the_leader_has_assigned():
    group = Group({"a": [0]})
    group.rejoin()
    assert group.error() is ACCEPTED

    group.sync(group.ids["a"], group.generation_id, {group.ids["b"]: encode_assignment([TopicPartition("cal", 0)])})

    assert group.error() is REJECTED


def test_rejection_stores_none_of_the_offsets(moved):
    assert moved.error(partitions=[1, 0]) is REJECTED
    assert not moved.shard.unstable_partitions("g")


def test_resent_request_is_rejected_until_its_own_marker_and_reported_once(moved):
    assert moved.outcome().lost_partition == ("cal", 0)
    moved.end_transaction(2, is_commit=False)
    resent = moved.outcome()
    assert (resent.errors, resent.lost_partition) == ((REJECTED,), None)

    moved.end_transaction(1, is_commit=False)

    assert moved.error() is ACCEPTED
    assert not moved.shard._rejecting_groups


def test_each_member_is_rejected_once_in_each_generation(moved):
    for _ in range(2):
        moved.rebalance({"c": [0]})
        assert [moved.error("a", producer_id=1), moved.error("b", producer_id=2)] == [REJECTED, REJECTED]
        moved.end_transaction(1, is_commit=False)
        assert [moved.error("a", producer_id=1), moved.error("b", producer_id=2)] == [ACCEPTED, REJECTED]
        assert moved.error("b", producer_id=3) is ACCEPTED


def test_other_commits_are_accepted_and_do_not_use_up_the_rejection(moved):
    plain = moved.commit_offset(7, member_id=moved.ids["a"], generation_id=moved.generation_id)
    without_member = moved.commit_in_transaction(7)
    assert plain.outcome.errors == without_member.outcome.errors == (ACCEPTED,)
    assert moved.error("a", partitions=[1]) is moved.error("b") is ACCEPTED

    assert moved.error() is REJECTED


def test_group_of_another_protocol_type_is_not_checked():
    assert Group({"a": [0]}, {"b": [0]}, protocol_type="connect").error() is ACCEPTED


def test_restart_recovers_the_generations_and_counts_a_rewritten_one_once(moved):
    moved.log += moved.log[-1:] * REMEMBERED_GENERATIONS_MAX
    moved.crash()

    assert moved.error() is REJECTED
