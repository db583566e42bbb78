"""Runs users' handlers in transactions of their SQLite or PostgreSQL database. This package is internal."""
