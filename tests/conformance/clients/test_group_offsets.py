"""Committing, reading, altering and deleting group offsets, and listing, describing and deleting groups."""

import pytest

from tests.conformance.clients.client_interface import Sent, refused


@pytest.fixture
def group(new_name):
    """The name of a group that does not exist yet."""
    return f"{new_name}-group"


@pytest.fixture
def filled(control, new_name):
    """A topic of two partitions with ten records in each."""
    control.create_topic(new_name, partitions=2)
    control.produce(new_name, [Sent(b"%d" % (index // 2), partition=index % 2) for index in range(20)])
    return new_name


def offsets_of(committed):
    return {partition: offset for partition, (offset, _) in committed.items()}


@pytest.mark.parametrize("asynchronous", [False, True], ids=["waiting", "asynchronous"])
@pytest.mark.needs("commit", "committed")
def test_offsets_are_committed_and_read_back(client, filled, group, asynchronous):
    client.commit(group, filled, {0: (3, ""), 1: (10, "")}, asynchronous=asynchronous)
    assert offsets_of(client.committed(group, filled)) == {0: 3, 1: 10}

    client.commit(group, filled, {0: (7, "")}, asynchronous=asynchronous)
    assert offsets_of(client.committed(group, filled)) == {0: 7, 1: 10}


@pytest.mark.parametrize("asynchronous", [False, True], ids=["waiting", "asynchronous"])
@pytest.mark.needs("commit", "committed", "metadata")
def test_commit_keeps_its_metadata(client, filled, group, asynchronous):
    offsets = {0: (3, "by hand \u00e9"), 1: (10, "")}

    client.commit(group, filled, offsets, asynchronous=asynchronous)

    assert client.committed(group, filled) == offsets


@pytest.mark.needs("committed")
def test_group_that_never_committed_has_no_offsets(client, filled, group):
    assert client.committed(group, filled) == {}


@pytest.mark.needs("consume_in_group")
def test_consumer_resumes_from_its_groups_offset(client, control, topic, group):
    client.produce(topic, [Sent(b"%d" % number) for number in range(10)])

    first = client.consume_in_group(group, topic, 4)
    assert control.committed(group, topic)[0][0] == 4
    rest = client.consume_in_group(group, topic, 6)

    assert [int(record.value) for record in first + rest] == list(range(10))
    assert [record.offset for record in first + rest] == list(range(10))
    assert control.committed(group, topic)[0][0] == 10


@pytest.mark.needs("alter_group_offsets", "consume_in_group")
def test_empty_group_consumes_from_its_reset_offset(client, control, topic, group):
    client.produce(topic, [Sent(b"%d" % number) for number in range(10)])
    client.consume_in_group(group, topic, 10)

    client.alter_group_offsets(group, topic, {0: 3})

    assert control.committed(group, topic)[0][0] == 3
    assert [int(record.value) for record in client.consume_in_group(group, topic, 7)] == list(range(3, 10))


@pytest.mark.needs("delete_group_offsets", "commit", "committed")
def test_offsets_of_a_partition_are_deleted(client, filled, group):
    client.commit(group, filled, {0: (3, ""), 1: (4, "")})

    client.delete_group_offsets(group, filled, [0])

    assert offsets_of(client.committed(group, filled)) == {1: 4}


@pytest.mark.needs("groups", "commit")
def test_groups_are_listed(client, filled, group):
    assert group not in client.groups()

    client.commit(group, filled, {0: (3, "")})

    assert client.groups()[group] in {"", "Empty"}  # some clients do not request the state


@pytest.mark.needs("delete_group", "commit")
def test_empty_group_is_deleted_with_its_offsets(client, control, filled, group):
    client.commit(group, filled, {0: (3, "")})

    client.delete_group(group)

    assert group not in client.groups()
    assert control.committed(group, filled) == {}
    with refused("GROUP_ID_NOT_FOUND"):
        client.delete_group(group)


@pytest.fixture
def lively(client_name, members, join, filled, new_name):
    """A group with two active members. kafka-go gets its own members, because it cannot parse others' metadata."""
    name_of_members = client_name if client_name == "kafka-go" else "confluent-kafka"
    both = [join(name_of_members, name, [filled]) for name in ("one", "other")]
    members.wait_until(lambda: {len(member.owned) for member in both} == {1})
    members.wait_until(lambda: sum(member.committed for member in both) == 20)
    return new_name


@pytest.mark.slow
@pytest.mark.needs("describe_group")
def test_group_is_described_with_its_members_and_their_partitions(client, filled, lively):
    described = client.describe_group(lively)

    assert described.state == "Stable"
    assert described.protocol in {"range", None}  # one client omits the protocol
    assert described.members.keys() == {"one", "other"}
    assert sorted(map(sorted, described.members.values())) == [[(filled, 0)], [(filled, 1)]]


@pytest.mark.slow
@pytest.mark.needs("groups", "group states")
def test_group_with_members_is_listed_as_stable(client, lively):
    assert client.groups()[lively] == "Stable"


@pytest.mark.slow
@pytest.mark.needs("delete_group")
def test_group_with_members_cannot_be_deleted(client, control, lively):
    with refused("NON_EMPTY_GROUP"):
        client.delete_group(lively)

    assert control.describe_group(lively).state == "Stable"


@pytest.mark.slow
@pytest.mark.needs("alter_group_offsets")
def test_offsets_of_a_group_with_members_cannot_be_altered_by_an_admin(client, control, filled, lively):
    before = control.committed(lively, filled)

    with refused("UNKNOWN_MEMBER_ID"):
        client.alter_group_offsets(lively, filled, {0: 0})

    assert control.committed(lively, filled) == before


@pytest.mark.slow
@pytest.mark.needs("delete_group_offsets")
def test_offsets_of_a_subscribed_topic_cannot_be_deleted(client, control, filled, lively):
    before = control.committed(lively, filled)

    with refused("GROUP_SUBSCRIBED_TO_TOPIC"):
        client.delete_group_offsets(lively, filled, [0])

    assert control.committed(lively, filled) == before


@pytest.mark.needs("describe_group")
def test_missing_group_is_described_as_dead_or_not_found(client, group):
    try:
        state = client.describe_group(group).state
    except Exception as error:  # noqa: BLE001  newer API versions return an error
        assert getattr(error, "name", "") == "GROUP_ID_NOT_FOUND"  # noqa: PT017  Kafka gives both responses
    else:
        assert state == "Dead"
