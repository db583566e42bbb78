"""A member's data directory: its identity, its replication log, and the code that applies entries."""
