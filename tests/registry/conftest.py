from uuid import uuid4

import pytest

from exactlog.testing import Broker
from tests.registry.support import Api


@pytest.fixture(scope="package")
def broker():
    with Broker(registry=True, config={"in.memory": True}) as running:
        yield running


@pytest.fixture
def api(broker):
    return Api(broker.registry_url)


@pytest.fixture
def name():
    """A new name that is valid for a subject, a topic and a record."""
    return f"n{uuid4().hex}"
