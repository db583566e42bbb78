"""The fetch budget bounds unread response bytes, and still lets every consumer make progress."""

import pytest

from exactlog.broker.apis import fetch
from exactlog.broker.state.fetch_budget import FetchBudget
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.testing import Broker
from tests.support.raw_client import BY_NAME, RawClient, base_offsets, batch_of
from tests.support.raw_shares import ShareMember, group_settings_request

KIB = 1024
PARTITIONS = range(3)


@pytest.mark.parametrize(
    ("wanted", "in_flight", "read", "allowed"),
    [
        (500, 0, 0, 500),
        (5_000, 0, 0, 1_000),
        (500, 800, 0, 200),
        (500, 990, 0, 64),
        (500, 9_000, 0, 64),
        (10, 9_000, 0, 10),
        (500, 9_000, 60, 4),
        (500, 9_000, 70, 0),
        (-5, 0, 0, 0),
    ],
)
def test_request_gets_the_remaining_budget_but_at_least_64_kib_in_total(wanted, in_flight, read, allowed):
    budget = FetchBudget(1_000 * KIB, bytes_in_flight=lambda: in_flight * KIB)

    assert budget.clip(wanted * KIB, bytes_read=read * KIB) == allowed * KIB


@pytest.fixture(scope="module")
def raw():
    with Broker(config={"in.memory": True, "fetch.bytes.in.flight.max": 1}) as broker, RawClient(broker.port) as raw:
        yield raw


@pytest.fixture(scope="module")
def topic(raw):
    """Each partition has four batches of 10 KiB, so 64 KiB ends in the second partition."""
    topic = raw.create_topic(partitions=len(PARTITIONS))
    for partition in [*PARTITIONS] * 4:
        raw.produce(topic, batch_of(bytes(10 * KIB)), partition=partition)
    return topic


def test_exhausted_budget_still_allows_one_large_batch_per_fetch(raw):
    topic = raw.create_topic()
    for _ in range(3):
        raw.produce(topic, batch_of(bytes(100 * KIB)))

    assert [base_offsets(raw.fetch(topic, offset).records) for offset in range(3)] == [[0], [1], [2]]


@pytest.mark.parametrize("reads_per_turn", [fetch.READS_PER_TURN, 1], ids=["in one turn", "read ahead"])
def test_exhausted_budget_allows_a_fetch_64_kib_over_all_partitions(raw, topic, monkeypatch, reads_per_turn):
    monkeypatch.setattr(fetch, "READS_PER_TURN", reads_per_turn)
    parts = tuple(FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=2**20) for index in PARTITIONS)
    request = FetchRequest(max_bytes=2**20, topics=(FetchTopic(topic=topic.name, partitions=parts),))

    (response,) = raw.ask(request, BY_NAME).responses

    assert [base_offsets(each.records) for each in response.partitions] == [[0, 1, 2, 3], [0, 1], []]


def test_exhausted_budget_allows_a_share_fetch_64_kib_over_all_partitions(raw, topic):
    member = ShareMember(raw, topic, partitions=PARTITIONS)
    raw.ask(group_settings_request(member.group, auto_offset_reset="earliest"), 1)
    member.heartbeat(0)

    assert sum(last - first + 1 for first, last, _ in member.fetch()) == 6
