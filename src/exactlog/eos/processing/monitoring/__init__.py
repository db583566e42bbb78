"""A worker's metrics, and its warnings about its output."""
