"""Decodes and encodes single values with the schemas of any registry. It needs neither Arrow nor Spark."""
