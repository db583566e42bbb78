"""Parses and compares schemas in a child process. `checker.py` is the entry point, and imports no parser."""
