"""The targets that the export tests run against."""

from contextlib import ExitStack, closing

import pytest

from exactlog.testing import Broker
from tests.peers.s3_server import running_s3_server
from tests.support.change_events import TOPIC, SourceTable
from tests.support.export_targets import TARGETS, Exporter, new_kind


@pytest.fixture(scope="session")
def s3():
    with running_s3_server() as server:
        yield server


@pytest.fixture(params=TARGETS)
def kind(request, tmp_path, monkeypatch):
    return new_kind(request, tmp_path, monkeypatch)


@pytest.fixture
def run(kind):
    """Return a function that starts an export into the target."""
    with ExitStack() as stack:
        yield lambda columns, **options: Exporter(stack.enter_context(closing(kind.target(**options))), columns)


@pytest.fixture
def source(request, kind):
    """A database table and its mirror. The parameter is the number of partitions."""
    with Broker() as broker:
        partitions = getattr(request, "param", 1)
        broker.create_topic(TOPIC, partitions)
        yield SourceTable(broker, kind, partitions)
