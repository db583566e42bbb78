"""The workers and requests behind `exactlog.testing.workload`."""
