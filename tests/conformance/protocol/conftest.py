"""A broker, connections and topics for cases in raw protocol."""

from tests.support.broker_fixtures import broker, connect, raw, topic
from tests.support.patience import patient_parking

__all__ = ["broker", "connect", "patient_parking", "raw", "topic"]
