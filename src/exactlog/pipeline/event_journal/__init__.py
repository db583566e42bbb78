"""Spark jobs on event journals: replicate, purge, compact, export and verify."""
