"""Reads and opens a data directory without a broker."""
