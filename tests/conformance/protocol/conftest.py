"""Broker, connection and topic fixtures for tests that use the raw Kafka protocol."""

from tests.support.broker_fixtures import broker, connect, raw, topic
from tests.support.patience import patient_parking

__all__ = ["broker", "connect", "patient_parking", "raw", "topic"]
