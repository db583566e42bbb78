"""Simultaneous appends share a batch, and no request's fault fails or repeats the records of another."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.produce import PartitionProduceResponse
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.batch_format import iter_headers
from exactlog.http.operations import appends
from exactlog.http.shared_batches import SHARED_BYTES_MAX, SharedBatches
from tests.support.long_turn import long_turn
from tests.support.raw_client import RawClient, Topic
from tests.support.waiting import wait_until


def post_together(http, topic, *requests):
    """Send each list of records in a request of its own, within one turn, and return the replies."""
    with ThreadPoolExecutor(len(requests)) as pool, long_turn(len(requests)):
        replies = [pool.submit(http.post, f"topics/{topic}/records", {"records": each}) for each in requests]
    return [reply.result() for reply in replies]


def stored(http, topic):
    return {record["offset"]: record["value"] for record in http.read(topic).json["records"]}


def acknowledged(requests, replies):
    return {
        written["offset"]: record["value"]
        for records, reply in zip(requests, replies, strict=True)
        if reply.status == 201
        for record, written in zip(records, reply.json["records"], strict=True)
    }


def test_simultaneous_requests_share_a_batch_and_get_their_own_offsets(broker, http, topic):
    requests = [[{"value": f"{number}-{index}"} for index in range(number)] for number in range(1, 6)]

    replies = post_together(http, topic, *requests)

    assert acknowledged(requests, replies) == stored(http, topic)
    with RawClient(broker.port) as raw:
        content = bytes(raw.fetch(Topic(topic, None), 0).records)
    assert [header.record_count for _, header in iter_headers(content)] == [15]


@pytest.mark.parametrize(
    ("config", "bad"),
    [
        ({"cleanup.policy": "compact"}, {"key": None}),
        ({"message.timestamp.before.max.ms": "60000"}, {"timestamp": 1}),
        ({"max.message.bytes": "1000"}, {"value": "x" * 2_000}),
    ],
    ids=["no key", "old timestamp", "too large"],
)
def test_bad_record_fails_only_its_own_request(http, topic, config, bad):
    topic = f"{topic}-strict"
    assert http.post("topics", {"name": topic, "config": config}).status == 201
    requests = [[{"key": f"k{number}", "value": f"v{number}"}] for number in range(4)]
    requests[2][0] |= bad
    alone = http.post(f"topics/{topic}/records", {"records": requests[2]})

    replies = post_together(http, topic, *requests)

    assert [reply.status for reply in replies] == [201, 201, alone.status, 201]
    assert replies[2].problem == alone.problem
    assert acknowledged(requests, replies) == stored(http, topic)


def test_disconnect_of_the_first_request_neither_fails_nor_repeats_another(http, topic):
    with ThreadPoolExecutor() as pool, long_turn(2) as arrived:
        with closing(HTTPConnection(*http.address)) as first:
            first.request("POST", f"/api/v1/topics/{topic}/records", json.dumps({"records": [{"value": "left"}]}))
            wait_until(lambda: arrived)
        second = pool.submit(http.post, f"topics/{topic}/records", {"records": [{"value": "stayed"}]})

    assert second.result().json["records"][0]["offset"] == 1
    assert stored(http, topic) == {0: "left", 1: "stayed"}


@pytest.mark.parametrize("code", [ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_LEADER_OR_FOLLOWER, None])
def test_batch_that_may_be_stored_is_not_sent_again(http, topic, monkeypatch, code):
    produce = appends._produce

    async def fail_afterwards(*arguments):
        await produce(*arguments)
        if code is None:
            raise appends.outcome_unknown(appends.UnavailableError("no response"), has_key=False)
        return PartitionProduceResponse(error_code=code)

    monkeypatch.setattr(appends, "_produce", fail_afterwards)
    alone = http.post(f"topics/{topic}/records", {"records": [{"value": "a"}]})

    replies = post_together(http, topic, [{"value": "b"}], [{"value": "c"}])

    assert [reply.problem for reply in replies] == [alone.problem] * 2
    assert sorted(stored(http, topic).values()) == ["a", "b", "c"]


class Partition:
    """Records the batches that it gets, and responds once `may_respond` is set."""

    def __init__(self):
        self.batches, self.may_respond = [], asyncio.Event()

    async def produce(self, records):
        self.batches.append([record.value for record in records])
        await self.may_respond.wait()
        return PartitionProduceResponse()

    def start(self, *values):
        shared = SharedBatches()
        return [asyncio.create_task(shared.append("key", [NewRecord(value)], self.produce)) for value in values]


@pytest.mark.parametrize("turns", [1, 4], ids=["before the batch is sent", "afterwards"])
@pytest.mark.parametrize("cancelled", [0, 1])
async def test_cancelled_request_leaves_the_others_their_response(cancelled, turns):
    partition = Partition()
    tasks = partition.start(b"a", b"b", b"c")
    for _ in range(turns):
        await asyncio.sleep(0)
    tasks.pop(cancelled).cancel()
    partition.may_respond.set()

    assert [index for _, index in await asyncio.gather(*tasks)] == [1 - cancelled, 2]
    assert partition.batches == [[b"a", b"b", b"c"]]


async def test_full_batch_is_followed_by_another_and_a_large_request_shares_none():
    partition, third = Partition(), bytes(SHARED_BYTES_MAX // 3)
    partition.may_respond.set()

    results = await asyncio.gather(*partition.start(third, third, third * 2, third, third))

    assert [index for _, index in results] == [0, 1, 0, 0, 1]
    assert sorted(map(len, partition.batches)) == [1, 2, 2]
