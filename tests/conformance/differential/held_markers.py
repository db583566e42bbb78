"""Keeps a transaction in a prepared state. Each broker needs its own method."""

from exactlog.testing import faults
from tests.conformance.differential.transaction import ABORT, markers_request

AHEAD = 1_000
"""An epoch increase that no scenario reaches."""


def overtake_markers(peer, transaction):
    """For Apache Kafka, write a marker with a much newer epoch, so that the partition rejects the real markers.

    The coordinator concludes that it has been superseded, and stops trying.
    """
    newer = transaction.identity.at(transaction.identity.producer_epoch + AHEAD)
    response = peer.quietly(markers_request(transaction.marker(ABORT, 0, identity=newer)), 1)
    assert response.markers[0].topics[0].partitions[0].error_code == 0, response
    return lambda: None


def stop_markers(_peer, _transaction):
    """For in-process exactlog, make every attempt to write the markers fail."""
    point = next(point for point in faults.points() if point.name == "txn.end.after_prepare")

    def reject():
        point.arm(reject)
        raise OSError("markers are held")

    point.arm(reject)
    return point.disarm
