"""Batch and streaming reads of a log from Spark."""
