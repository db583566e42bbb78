"""Group commit: batches the pending writes of all partitions into one write and one sync."""
