"""Group members and their subscription metadata."""

import pytest

from exactlog.core.group.classic_group import ClassicGroup
from exactlog.core.group.group_metadata_format import GroupMetadata, GroupMetadataMember
from exactlog.core.group.member import Member
from exactlog.core.group.requests import Client
from exactlog.core.model.errors import DecodeError, InvariantError
from exactlog.core.protocol.consumer_protocol_format import decode_subscribed_topics


def member(*protocol_names):
    return Member(
        member_id="m",
        group_instance_id=None,
        client=Client("c", "/h"),
        session_timeout_ms=1,
        rebalance_timeout_ms=1,
        protocols=tuple((name, b"") for name in protocol_names),
    )


def test_member_votes_for_its_preferred_candidate():
    assert member("a", "b", "c").vote({"b", "c"}) == "b"


def test_vote_without_a_supported_candidate_raises():
    with pytest.raises(InvariantError, match=r"^m supports none"):
        member("a").vote({"b"})


@pytest.mark.parametrize("version", ["0000", "0003", "7fff"])
def test_subscribed_topics_are_decoded_in_any_version(version):
    metadata = bytes.fromhex(version + "00000002" + "000161" + "000162" + "ffffffff")

    assert decode_subscribed_topics(metadata) == {"a", "b"}


@pytest.mark.parametrize("metadata", ["", "00", "ffff00000000", "0000000000020001", "0000ffffffff"])
def test_malformed_subscription_raises_decode_error(metadata):
    with pytest.raises(DecodeError):
        decode_subscribed_topics(bytes.fromhex(metadata))


def test_non_consumer_group_has_no_subscriptions():
    group = ClassicGroup("g")
    group.protocol_type = "connect"

    assert group.subscribed_topics() is None
    assert group.topics_in_use(["a"]) == set()


def test_replay_of_a_duplicate_instance_id_keeps_the_last_member():
    twice = tuple(GroupMetadataMember(member_id=member_id, group_instance_id="i") for member_id in ("a", "b"))
    group = ClassicGroup("g")
    group.replay(GroupMetadata(protocol_type="consumer", generation=1, protocol="range", leader="a", members=twice))

    group.remove("a")
    assert group.static_members == {"i": "b"}
    group.remove("b")

    assert group.static_members == {}
