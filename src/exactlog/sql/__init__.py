"""Runs users' handlers in transactions of their SQLite or PostgreSQL database. This package is internal.

A projection or a processor stores its position in the same transaction as the handler's rows, so that both commit or
neither does. The connection is *lent* to the handler for a part of that transaction. The handler is arbitrary code, and
could separate its rows from the position in these ways:

- It commits, and the worker crashes before it stores the position. The rows would be written twice, so each
  `Database.lent` makes a commit fail.
- It catches an error that has rolled the transaction back, and continues. See `guard.py`.
- It writes through another connection, or never flushes its changes. See `bypasses.py` and `unsaved_changes.py`.

`isolation.py` keeps the transactions of several workers apart, and `failures.py` decides what an error means.
"""
