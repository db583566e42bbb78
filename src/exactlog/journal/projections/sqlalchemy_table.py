"""The table of positions as part of an application's SQLAlchemy models."""

from typing import TYPE_CHECKING, cast

from exactlog.core.journal.errors import JournalInputError
from exactlog.journal.projections.sql_target import MARKER_PREFIX, TABLE

if TYPE_CHECKING:
    from sqlalchemy import MetaData, Table


def positions_table(metadata: "MetaData") -> "Table":
    """Add the table of projections' positions to a `MetaData`, and return it. A second call returns the same table.

    Alembic's autogenerate then keeps the table, and `metadata.drop_all` gives every projection a fresh start.
    """
    import sqlalchemy as sql  # noqa: PLC0415  optional dependency

    if not isinstance(cast("object", metadata), sql.MetaData):
        raise JournalInputError(
            f"positions_table takes a MetaData, not {type(metadata).__name__}", hint="pass Base.metadata"
        )
    table = sql.Table(
        TABLE,
        metadata,
        sql.Column("name", sql.Text, primary_key=True),
        sql.Column("key", sql.Text, primary_key=True),
        sql.Column("value", sql.Text, nullable=False),
        schema=sql.BLANK_SCHEMA,  # workers use the connection's default schema, whatever the models use
        keep_existing=True,
    )
    # The listener is on the MetaData, because dropping only this table leaves the views' rows.
    if not sql.event.contains(metadata, "after_drop", _drop_markers):
        sql.event.listen(metadata, "after_drop", _drop_markers)
    return table


def _drop_markers(metadata: "MetaData", connection: object, **_: object) -> None:
    import sqlalchemy as sql  # noqa: PLC0415  optional dependency

    if not isinstance(connection, sql.Connection):  # a mock engine, which only prints statements
        return
    inspector = sql.inspect(connection)
    if any(inspector.has_table(table.name, table.schema) for table in metadata.tables.values()):
        return  # `drop_all(tables=...)` has dropped only some
    for view in inspector.get_view_names():
        if view.startswith(MARKER_PREFIX):
            connection.exec_driver_sql(f"DROP VIEW {connection.dialect.identifier_preparer.quote(view)}")
