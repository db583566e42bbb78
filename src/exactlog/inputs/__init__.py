"""Turns users' text, CSV and JSON input into records, for `produce` and for the pipeline's loads."""
