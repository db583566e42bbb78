"""The eventsourcing library's test classes for recorders and factories, run unchanged."""

import pytest
from eventsourcing.tests import persistence

from exactlog.journal.eventsourcing import (
    Factory,
    JournalAggregateRecorder,
    JournalApplicationRecorder,
    JournalProcessRecorder,
    JournalTrackingRecorder,
)
from tests.conformance.eventsourcing.backend_mixins import Embedded, OnABroker


class OfAggregates:
    def create_recorder(self):
        return self.new_factory().aggregate_recorder()


class OfSnapshots:
    def create_recorder(self):
        return self.new_factory().aggregate_recorder("snapshots")


class OfAnApplication:
    def create_recorder(self):
        return self.new_factory().application_recorder()


class AnApplication(OfAnApplication):
    def test_insert_subscribe(self):
        self.optional_test_insert_subscribe()


class OfTracking:
    def create_recorder(self):
        return self.new_factory().tracking_recorder()


class OfAFollower:
    def create_recorder(self):
        return self.new_factory().process_recorder()


class AFollower(OfAFollower):
    def test_insert_subscribe(self):
        self.optional_test_insert_subscribe()


class View(JournalTrackingRecorder):
    """A user-defined tracking recorder."""


class OfTheFactory:
    def expected_factory_class(self):
        return Factory

    def expected_aggregate_recorder_class(self):
        return JournalAggregateRecorder

    def expected_application_recorder_class(self):
        return JournalApplicationRecorder

    def expected_tracking_recorder_class(self):
        return JournalTrackingRecorder

    def tracking_recorder_subclass(self):
        return View

    def expected_process_recorder_class(self):
        return JournalProcessRecorder


class TestAggregatesEmbedded(Embedded, OfAggregates, persistence.AggregateRecorderTestCase): ...


@pytest.mark.slow
class TestAggregatesOnABroker(OnABroker, OfAggregates, persistence.AggregateRecorderTestCase): ...


@pytest.mark.slow
class TestSnapshotsEmbedded(Embedded, OfSnapshots, persistence.AggregateRecorderTestCase): ...


@pytest.mark.slow
class TestSnapshotsOnABroker(OnABroker, OfSnapshots, persistence.AggregateRecorderTestCase): ...


@pytest.mark.slow
class TestApplicationEmbedded(Embedded, AnApplication, persistence.ApplicationRecorderTestCase): ...


@pytest.mark.slow
class TestApplicationOnABroker(OnABroker, AnApplication, persistence.ApplicationRecorderTestCase): ...


@pytest.mark.slow
class TestFollowerAsApplicationEmbedded(Embedded, AFollower, persistence.ApplicationRecorderTestCase): ...


@pytest.mark.slow
class TestFollowerAsApplicationOnABroker(OnABroker, AFollower, persistence.ApplicationRecorderTestCase): ...


class TestTrackingEmbedded(Embedded, OfTracking, persistence.TrackingRecorderTestCase): ...


@pytest.mark.slow
class TestTrackingOnABroker(OnABroker, OfTracking, persistence.TrackingRecorderTestCase): ...


@pytest.mark.slow
class TestFollowerAsTrackingEmbedded(Embedded, OfAFollower, persistence.TrackingRecorderTestCase): ...


@pytest.mark.slow
class TestFollowerAsTrackingOnABroker(OnABroker, OfAFollower, persistence.TrackingRecorderTestCase): ...


class TestFollowerEmbedded(Embedded, OfAFollower, persistence.ProcessRecorderTestCase): ...


@pytest.mark.slow
class TestFollowerOnABroker(OnABroker, OfAFollower, persistence.ProcessRecorderTestCase): ...


@pytest.mark.slow
class TestNoInterleavingEmbedded(Embedded, OfAnApplication, persistence.NonInterleavingNotificationIDsBaseCase): ...


@pytest.mark.slow
class TestNoInterleavingOnABroker(OnABroker, OfAnApplication, persistence.NonInterleavingNotificationIDsBaseCase): ...


class TestFactoryEmbedded(Embedded, OfTheFactory, persistence.InfrastructureFactoryTestCase): ...


class TestFactoryOnABroker(OnABroker, OfTheFactory, persistence.InfrastructureFactoryTestCase): ...
