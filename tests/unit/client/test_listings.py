"""Listing groups while a broker is unavailable. Toy broker N lists the group gN."""

import pytest
from msgspec.structs import replace

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, UnavailableError
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.core.protocol.messages.list_groups import ListGroupsResponse
from exactlog.core.protocol.messages.metadata import MetadataResponseTopic
from tests.unit.client.toy_broker import SETTINGS, running
from tests.unit.client.toy_groups import GroupCluster


class FailingCluster(GroupCluster):
    """Broker 3 responds to ListGroups with `errors` in turn, and then normally."""

    def __init__(self, leaders, errors):
        super().__init__(broker_count=3)
        self.add_topic(CONSUMER_OFFSETS, leaders=leaders)
        self.errors = list(errors)

    def handle_list_groups(self, broker, request, version):
        if broker.id == 3 and self.errors:
            return ListGroupsResponse(error_code=self.errors.pop(0))
        return super().handle_list_groups(broker, request, version)


async def names(client):
    return [group.group_id for group in await client.list_groups()]


async def test_stopped_broker_is_skipped_if_it_runs_no_coordinator():
    cluster = FailingCluster((1, 2, 1), ())
    async with running(cluster) as client:
        cluster.brokers[2].server.abort()
        assert await names(client) == ["g1", "g2"]


@pytest.mark.usefixtures("patient_deadlines")
async def test_stopped_coordinator_fails_the_listing():
    cluster = FailingCluster((1, 2, 3), ())
    async with running(cluster, replace(SETTINGS, deadline_ms=200)) as client:
        cluster.brokers[2].server.abort()
        with pytest.raises(UnavailableError):
            await client.list_groups()


@pytest.mark.parametrize("leaders", [(1, 2, 3), (1, 2, -1), "hidden"])
async def test_listing_waits_for_a_broker_that_may_run_a_coordinator(leaders):
    cluster = FailingCluster((1, 2) if leaders == "hidden" else leaders, [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS] * 3)
    if leaders == "hidden":
        denied = MetadataResponseTopic(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED, name=CONSUMER_OFFSETS)
        cluster._topic_metadata = lambda *_: denied
    async with running(cluster) as client:
        assert await names(client) == ["g1", "g2", "g3"]


async def test_broker_that_took_over_after_its_response_is_asked_again():
    cluster = FailingCluster((1,), [ErrorCode.COORDINATOR_NOT_AVAILABLE])
    responded, listed = set(), cluster.handle_list_groups

    def empty_at_first(broker, request, version):
        if broker.id == 3 or broker.id in responded:
            return listed(broker, request, version)
        responded.add(broker.id)
        return ListGroupsResponse()

    cluster.handle_list_groups = empty_at_first
    async with running(cluster) as client:
        assert await names(client) == ["g1"]


async def test_permanent_error_of_any_broker_fails_the_listing():
    async with running(FailingCluster((1,), [ErrorCode.CLUSTER_AUTHORIZATION_FAILED])) as client:
        with pytest.raises(KafkaError) as caught:
            await client.list_groups()
    assert caught.value.error_code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED
