"""One open partition: pending writes, committed state, version publication and retention."""
