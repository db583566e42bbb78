"""Segment files, their indexes, and lookups by offset and time."""
