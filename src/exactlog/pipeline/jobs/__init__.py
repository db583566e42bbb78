"""Spark jobs on topics: copy, profile, verify, compact and WAL cleanup."""
