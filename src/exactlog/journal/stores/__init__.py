"""Event journal stores: in memory, SQLite, PostgreSQL and Apache Cassandra. `store_url.py` selects one by URL."""
