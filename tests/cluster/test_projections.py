"""A projection into a topic writes each event once, although the leader is killed in the middle of its transaction."""

import asyncio

import pytest

from exactlog.client.wire.connection import WireConnection
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.messages.end_txn import EndTxnRequest
from exactlog.journal import Journals
from exactlog.testing import Cluster
from tests.cluster.support import FAST, WAIT_S
from tests.support.waiting import async_wait_until
from tests.unit.journal.projections.views import TopicView, running

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    with Cluster(config=FAST | {"group.initial.rebalance.delay.ms": 0}) as started:
        yield started


@pytest.mark.parametrize("is_committed", [True, False])
async def test_projection_into_a_topic_continues_once_through_a_killed_leader(monkeypatch, cluster, is_committed):
    send, leader, commits = WireConnection.request, cluster.leader, []

    async def kill_leader_at_commit(connection, request, response, **options):
        if commits or not isinstance(request, EndTxnRequest):
            return await send(connection, request, response, **options)
        commits.append(request)
        if is_committed:
            await send(connection, request, response, **options)
        await asyncio.to_thread(cluster.kill, leader)
        raise UnavailableError("the connection was lost")

    async def append(number):
        for key_id in "abcd":
            await journals["orders", key_id].append([f"{key_id}{number}"], event_ids=[str(number)])

    async with Journals.open(f"kafka://{cluster.bootstrap_servers}") as journals:
        await journals.parts.client.create_topic("orders", partitions=2, config={"retention.ms": "-1"})
        await journals.parts.client.create_topic("emails", partitions=1)
        view = TopicView(journals, "emails")
        projection = view.projection(journals, "orders")
        await append(1)
        async with running(projection) as caught_up:
            await caught_up()
            monkeypatch.setattr(WireConnection, "request", kill_leader_at_commit)
            await append(2)
            await async_wait_until(lambda: commits, timeout_s=WAIT_S)
            await append(3)
            await caught_up()
        await append(4)
        await projection.run(follow=False)

        assert cluster.leader != leader
        assert await view.events() == [f"{key_id}{number}" for key_id in "abcd" for number in range(1, 5)]
