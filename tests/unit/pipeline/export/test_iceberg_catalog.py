"""Opening the SQLite catalog of an Iceberg table."""

from pyiceberg.catalog.sql import SqlCatalogBaseTable
from sqlalchemy import event
from sqlalchemy.schema import CreateTable

from exactlog.pipeline.export.iceberg.catalog import open_catalog, table_address


def test_catalog_opens_although_another_export_creates_each_of_its_tables_first(tmp_path):
    tables, created = SqlCatalogBaseTable.metadata.tables.values(), []

    def create_first(table, connection, **_):
        with connection.engine.begin() as other:
            other.execute(CreateTable(table))
        created.append(table)

    for table in tables:
        event.listen(table, "before_create", create_first)
    try:
        catalog = open_catalog(table_address(tmp_path / "table", None))
    finally:
        for table in tables:
            event.remove(table, "before_create", create_first)

    assert set(created) == set(tables)
    assert catalog.list_namespaces() == []
    catalog.close()
