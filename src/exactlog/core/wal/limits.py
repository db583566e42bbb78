"""The limits of the WAL, each with its reason."""

from typing import Final

SEQUENCE_MAX: Final = 2**64 - 1  # a uint64 in the record key
TABLE_MAX: Final = 2**64 - 1  # likewise
SNAPSHOT_RUNS_MAX: Final = 20_000  # about 6 bytes each, so a snapshot stays far below Kafka's message.max.bytes
ENTRY_BYTES_MAX: Final = 1_000_000  # fits Kafka's message.max.bytes, including the key and batch header
WRITE_GROUP_BYTES_MAX: Final = 4 * 1024 * 1024  # per transaction; more would only delay the first caller
WRITE_GROUP_CALLS_MAX: Final = 1_000
PENDING_BYTES_MAX: Final = 64 * 1024 * 1024  # queued but not written; above this, callers wait
SNAPSHOT_ENTRIES_DUE: Final = 100_000  # about a second of replay; above this, a clean-up writes a snapshot
MARK_SNAPSHOT_DELAY_S: Final = 1.0  # the marks of this time share one snapshot
SCAN_BATCH_ENTRIES: Final = 500  # as in HoraeDB
CLEAN_INTERVAL_S: Final = 3_600.0  # as in HoraeDB
