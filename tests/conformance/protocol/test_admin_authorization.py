"""The admin APIs reject unauthorized operations with Kafka's error codes."""

import pytest

from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from exactlog.core.protocol.messages.list_config_resources import ListConfigResourcesRequest
from tests.support.raw_admin import BROKER, SET, TOPIC, alter, alter_incrementally, create_partitions, growth

CLUSTER = (ResourceType.CLUSTER, CLUSTER_NAME)


class Forbidding:
    """An authorizer that allows everything except the operations in `forbidden`."""

    def __init__(self):
        self.forbidden = set()

    def is_allowed(self, requester, operation, resource_type, name):
        return (operation, resource_type, name) not in self.forbidden


@pytest.fixture
def forbid(broker, monkeypatch):
    """Return a function that forbids an operation on a resource for the rest of the test."""
    authorizer = Forbidding()
    for check in ("allows", "would_allow"):
        monkeypatch.setattr(
            f"exactlog.broker.request_context.RequestContext.{check}",
            lambda self, operation, resource_type, name: authorizer.is_allowed(None, operation, resource_type, name),
        )
    return lambda *what: authorizer.forbidden.add(what)


def created(raw, name):
    (result,) = raw.ask(
        CreateTopicsRequest(topics=(CreatableTopic(name=name, num_partitions=1, replication_factor=1),)), 7
    ).topics
    return result


def described(raw, kind, name):
    asked = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
    (result,) = raw.ask(DescribeConfigsRequest(resources=(asked,)), 4).results
    return result


def test_create_topics_needs_create_on_the_topic_or_the_cluster(raw, forbid):
    forbid(Operation.CREATE, ResourceType.TOPIC, "mine-1")
    assert created(raw, "mine-1").error_code == ErrorCode.NONE

    forbid(Operation.CREATE, *CLUSTER)
    forbid(Operation.CREATE, ResourceType.TOPIC, "mine-2")
    assert created(raw, "mine-2").error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert created(raw, "mine-3").error_code == ErrorCode.NONE


def test_create_topics_omits_configs_without_describe_configs(raw, forbid):
    forbid(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, "unseen")

    result = created(raw, "unseen")

    assert (result.error_code, result.topic_config_error_code) == (0, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    assert (result.configs, result.num_partitions, result.replication_factor) == ((), -1, -1)


def test_create_partitions_needs_alter_on_the_topic(raw, topic, forbid):
    forbid(Operation.ALTER, ResourceType.TOPIC, topic.name)

    (result,) = create_partitions(raw, growth(topic.name, 2)).values()

    assert result.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


def test_delete_topics_needs_delete_on_the_topic_or_the_cluster(raw, topic, forbid):
    forbid(Operation.DELETE, *CLUSTER)
    forbid(Operation.DELETE, ResourceType.TOPIC, topic.name)
    states = DeleteTopicState(name=topic.name), DeleteTopicState(topic_id=topic.topic_id)

    results = raw.ask(DeleteTopicsRequest(topics=states), 6).responses

    assert [result.error_code for result in results] == [ErrorCode.TOPIC_AUTHORIZATION_FAILED] * 2


@pytest.mark.parametrize("kind", [TOPIC, BROKER])
def test_config_apis_need_describe_configs_or_alter_configs(raw, topic, forbid, kind):
    name = topic.name if kind == TOPIC else "1"
    resource = (ResourceType.TOPIC, name) if kind == TOPIC else CLUSTER
    rejected = ErrorCode.TOPIC_AUTHORIZATION_FAILED if kind == TOPIC else ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    forbid(Operation.DESCRIBE_CONFIGS, *resource)
    forbid(Operation.ALTER_CONFIGS, *resource)

    assert described(raw, kind, name).error_code == rejected
    assert [rejection.error_code for rejection in alter(raw, (kind, name, {"retention.ms": "1"}))] == [rejected]
    assert [
        rejection.error_code for rejection in alter_incrementally(raw, (kind, name, ("retention.ms", SET, "1")))
    ] == [rejected]


def test_list_config_resources_needs_describe_configs_on_the_cluster(raw, forbid):
    forbid(Operation.DESCRIBE_CONFIGS, *CLUSTER)

    response = raw.ask(ListConfigResourcesRequest(), 1)

    assert (response.error_code, response.config_resources) == (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ())
