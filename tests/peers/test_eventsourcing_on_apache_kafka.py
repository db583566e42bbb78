"""The eventsourcing library's test classes on Apache Kafka, where every save is a transaction."""

from uuid import uuid4

import pytest
from eventsourcing.tests import application, persistence, projection

from exactlog.journal.eventsourcing import factory
from exactlog.journal.eventsourcing.recorded_topic import RecordedTopic
from tests.conformance.eventsourcing.backend_mixins import Placed
from tests.conformance.eventsourcing.test_applications import AnExample, WithAFollower, WithAProjection, WithAView
from tests.conformance.eventsourcing.test_recorders import (
    AnApplication,
    OfAFollower,
    OfAggregates,
    OfAnApplication,
    OfSnapshots,
    OfTheFactory,
    OfTracking,
)

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.xdist_group("kafka")]


class OnKafka(Placed):
    """Gives the applications of each test their own topics on the shared broker."""

    def log_url(self, request, tmp_path):
        prefix = uuid4().hex
        request.getfixturevalue("monkeypatch").setattr(
            factory, "RecordedTopic", lambda share, name, use: RecordedTopic(share, f"{prefix}-{name}", use)
        )
        return f"kafka://{request.getfixturevalue('apache_kafka').bootstrap_servers}"


class TestAggregates(OnKafka, OfAggregates, persistence.AggregateRecorderTestCase): ...


class TestSnapshots(OnKafka, OfSnapshots, persistence.AggregateRecorderTestCase): ...


class TestApplication(OnKafka, AnApplication, persistence.ApplicationRecorderTestCase): ...


class TestTracking(OnKafka, OfTracking, persistence.TrackingRecorderTestCase): ...


class TestFollower(OnKafka, OfAFollower, persistence.ProcessRecorderTestCase): ...


class TestNoInterleaving(OnKafka, OfAnApplication, persistence.NonInterleavingNotificationIDsBaseCase): ...


class TestFactory(OnKafka, OfTheFactory, persistence.InfrastructureFactoryTestCase): ...


class TestExample(OnKafka, AnExample, application.ExampleApplicationTestCase): ...


@pytest.mark.filterwarnings("default:'log' is deprecated:DeprecationWarning")
class TestApplications(OnKafka, application.ApplicationTestCase): ...


class TestView(OnKafka, WithAView, projection.EventCountersViewTestCase): ...


class TestProjection(OnKafka, WithAProjection, projection.AggregateEventCountersProjectionTestCase): ...


class TestEventSourcedProjection(WithAFollower, OnKafka, projection.EventSourcedProjectionTestCase): ...
