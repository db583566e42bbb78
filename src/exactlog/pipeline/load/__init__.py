"""Loads files into a topic exactly once, in one process or in Spark's tasks."""
