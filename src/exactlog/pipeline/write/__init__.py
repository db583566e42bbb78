"""The exactly-once sink: writes Spark rows to topics in one transaction."""
