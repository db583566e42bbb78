"""The fault points between the steps of a transaction. `exactlog.testing.faults` arms them."""

from typing import Final

from exactlog.storage.fault_points import FaultPoint

ADD_BEFORE_DATA: Final = FaultPoint(
    "txn.add.before_data", "a write has added its partitions to a transaction, but has appended no data"
)
ADD_AFTER_DATA: Final = FaultPoint(
    "txn.add.after_data",
    "a write's data and the record that adds its partitions are appended, but not committed",
)
END_BEFORE_PREPARE: Final = FaultPoint(
    "txn.end.before_prepare", "a transaction's data is committed or in the same group commit; no outcome is decided"
)
END_AFTER_PREPARE: Final = FaultPoint(
    "txn.end.after_prepare",
    "the outcome is decided, and committed unless the markers share its group commit; no marker is appended",
)
MARKER_BEFORE: Final = FaultPoint("txn.marker.before", "a marker is about to be appended to a partition")
MARKER_AFTER_SOME: Final = FaultPoint(
    "txn.marker.after_some", "markers are appended to some of a transaction's partitions, but not committed"
)
MARKER_AFTER_ALL: Final = FaultPoint(
    "txn.marker.after_all", "markers are appended to all of a transaction's partitions, but not committed"
)
END_BEFORE_COMPLETE: Final = FaultPoint(
    "txn.end.before_complete",
    "all markers are committed or in the same group commit; the transaction is not marked complete",
)
