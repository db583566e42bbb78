"""Merges records into a table that holds the latest row of each key. `merges` explains the steps."""
