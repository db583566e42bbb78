"""A `StateTable` as part of an application's SQLAlchemy models, so that Alembic keeps it."""

from typing import TYPE_CHECKING, cast

from exactlog.core.journal.errors import JournalInputError
from exactlog.sql.state_table import MARKER_PREFIX

if TYPE_CHECKING:
    from sqlalchemy import MetaData, Table


def declare_table(metadata: "MetaData", name: str) -> "Table":
    """Add a state table to a `MetaData`, and return it. A complete `drop_all` then also drops the markers."""
    import sqlalchemy as sql  # noqa: PLC0415  optional dependency

    if not isinstance(cast("object", metadata), sql.MetaData):
        raise JournalInputError(
            f"positions_table takes a MetaData, not {type(metadata).__name__}", hint="pass Base.metadata"
        )
    table = sql.Table(
        name,
        metadata,
        sql.Column("name", sql.Text, primary_key=True),
        sql.Column("key", sql.Text, primary_key=True),
        sql.Column("value", sql.Text, nullable=False),
        schema=sql.BLANK_SCHEMA,  # workers use the connection's default schema, whatever the models use
        keep_existing=True,
    )
    # The listener is on the MetaData, because dropping only this table leaves the handlers' rows.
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
