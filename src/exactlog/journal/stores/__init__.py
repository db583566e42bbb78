"""Event journal stores: in memory, SQLite, PostgreSQL and Apache Cassandra. `store_url.py` selects one by URL.

A new store can follow the Cassandra store, whose `carry_out_step` shows what a store without transactions needs.
`lost_writes.py` has the guards for a database that can lose acknowledged writes.
"""
