"""The passes of an export: planning, tasks, commits, the report and the metrics."""
