"""The table of positions as part of an application's SQLAlchemy models."""

from typing import TYPE_CHECKING

from exactlog.sql.alembic_filter import keep_own_tables
from exactlog.sql.sqlalchemy_table import declare_table
from exactlog.sql.state_table import TABLE

if TYPE_CHECKING:
    from sqlalchemy import MetaData, Table


def positions_table(metadata: "MetaData") -> "Table":
    """Add the table of projections' positions to a `MetaData`, and return it. A second call returns the same table.

    Alembic's autogenerate then keeps the table, and those of an event journal store in the same database.
    `metadata.drop_all` gives every projection a fresh start.
    """
    keep_own_tables()
    return declare_table(metadata, TABLE)
