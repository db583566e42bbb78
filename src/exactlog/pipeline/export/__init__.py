"""Exactly-once export of topics to Delta Lake, Iceberg and Parquet.

Each folder imports only from those below it:

    delta/, iceberg/, parquet/   a format's public function, and its implementation of `ExportTarget`
    run/                         the passes of a run: planning, tasks, commits, the report and the metrics
    mirror/                      follows the migrations and snapshots of a database, in an upsert of change events
    upsert/                      merges into a table that holds the latest row of each key
    table/                       the data files of any format, and the interface `ExportTarget`
    columns/                     a table's columns, and how their types may change
"""
