"""Connects Alembic to the bank's models and to the database of its views."""

from alembic import context
from bank import View, engine

with engine.begin() as connection:
    context.configure(connection, target_metadata=View.metadata, render_as_batch=True)
    context.run_migrations()
