"""The broker that the rows of both tables share."""

from tests.support.broker_fixtures import broker

__all__ = ["broker"]
