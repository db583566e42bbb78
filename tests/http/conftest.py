import itertools

import pytest

from exactlog.testing import Broker
from tests.http.support import Http

_numbers = itertools.count()


@pytest.fixture(scope="module")
def broker():
    with Broker(http=True) as running:
        yield running


@pytest.fixture(scope="module")
def http(broker):
    return Http(broker.http_url)


@pytest.fixture
def topic(http):
    """The name of a new topic with one partition. Tests also use it to name groups, ids and keys."""
    name = f"topic-{next(_numbers)}"
    assert http.post("topics", {"name": name}).status == 201
    return name
