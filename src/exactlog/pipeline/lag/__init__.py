"""Reports the progress of streams and exports as consumer groups, so that the broker can show their lag."""
