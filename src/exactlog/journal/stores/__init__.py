"""Event journal stores: in memory, in a SQLite file, and in Apache Cassandra. `store_url.py` selects one by URL."""
