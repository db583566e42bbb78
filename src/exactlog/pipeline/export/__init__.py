"""Exactly-once export of topics to Delta Lake and Parquet."""
