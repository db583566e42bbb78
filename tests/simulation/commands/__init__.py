"""Concurrent commands and reads of the event journal."""
