"""A denied FindCoordinator names the missing ACL, because librdkafka shows that message to its user."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.testing import Broker
from tests.support.raw_client import RawClient


@pytest.fixture
def denied():
    with Broker(config={"in.memory": True, "acl.enabled": True}) as broker, RawClient(broker.port) as raw:
        yield raw


@pytest.mark.parametrize(("key_type", "option"), [(0, "--group"), (1, "--transactional-id")])
def test_denial_names_the_command_that_adds_the_acl(denied, key_type, option):
    response = denied.ask(FindCoordinatorRequest(key="billing", key_type=key_type), 2)

    assert f"`exactlog acl add --principal User:NAME --operation describe {option} billing`" in response.error_message


def test_denial_of_the_longest_key_fits_the_response(denied):
    response = denied.ask(FindCoordinatorRequest(key="x" * 32_767), 2)

    assert response.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED
