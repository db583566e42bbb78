"""The catalog of a data directory: cluster id, topics and producer id blocks."""
