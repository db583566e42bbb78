"""Reads a whole topic in every way, while it is written, replicated and trimmed."""
