"""ListConfigResources lists the resources that have a configuration, by type."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.list_config_resources import ListConfigResourcesRequest
from tests.support.raw_admin import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC


def listed(raw, *types, version=1):
    response = raw.ask(ListConfigResourcesRequest(resource_types=types), version)
    assert response.error_code == ErrorCode.NONE
    return {(resource.resource_type, resource.resource_name) for resource in response.config_resources}


def test_broker_and_all_topics_are_listed(raw, topic):
    found = listed(raw)

    assert {(BROKER, "1"), (TOPIC, topic.name)} <= found
    assert {kind for kind, _ in found} == {BROKER, TOPIC}


def test_only_the_requested_types_are_listed(raw, topic):
    assert listed(raw, BROKER) == {(BROKER, "1")}
    assert (TOPIC, topic.name) in listed(raw, TOPIC)
    assert {kind for kind, _ in listed(raw, TOPIC)} == {TOPIC}


def test_unsupported_resource_types_have_no_resources(raw):
    assert listed(raw, BROKER_LOGGER, CLIENT_METRICS, GROUP) == set()


def test_version_0_lists_only_client_metrics(raw, topic):
    assert listed(raw, version=0) == set()


@pytest.mark.parametrize("types", [(0,), (1,), (99,), (TOPIC, 99)])
def test_unknown_resource_type_is_rejected(raw, types):
    response = raw.ask(ListConfigResourcesRequest(resource_types=types), 1)

    assert (response.error_code, response.config_resources) == (ErrorCode.UNSUPPORTED_VERSION, ())
