"""Broker, connection and topic fixtures for the bad-input tests."""

from tests.support.broker_fixtures import broker, connect, raw, topic

__all__ = ["broker", "connect", "raw", "topic"]
