"""Where a worker starts in each partition, and whether the log and the database still fit that."""
