"""The steps of an export at which something else can happen: before and after each job and each call to its storage."""

import inspect
import os
from contextlib import contextmanager
from contextvars import ContextVar

import pyarrow.parquet as pq
from deltalake import DeltaTable
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.io.pyarrow import PyArrowFile
from pyiceberg.table import Table

from exactlog.pipeline.locations import Location
from tests.support.spark_in_process import SparkInProcess

_CALLS = {
    SparkInProcess: ["range"],
    os: ["fsync", "replace", "rename", "link"],
    pq.ParquetWriter: ["close"],
    pq.ParquetFile: ["__init__"],
    Location: ["delete", "read", "list_entries"],
    DeltaTable: ["__init__", "create_write_transaction", "update_incremental", "create_checkpoint", "vacuum"],
    Table: ["_do_commit"],
    SqlCatalog: ["load_table", "create_table", "_write_metadata"],
    PyArrowFile: ["create", "open"],
}

_listener = ContextVar("listener", default=None)
"""Other threads, such as the broker's, have none."""


@contextmanager
def reporting_steps(listener):
    """Pass the name of each step of this thread to a function, or to none."""
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)


def install_steps(monkeypatch):
    for owner, names in _CALLS.items():
        for name in names:
            call = _with_steps(getattr(owner, name), f"{owner.__name__}.{name}")
            is_static = isinstance(inspect.getattr_static(owner, name), staticmethod)
            monkeypatch.setattr(owner, name, staticmethod(call) if is_static else call)


def _with_steps(function, name):
    def call(*arguments, **keywords):
        _report(f"before {name}")
        result = function(*arguments, **keywords)
        _report(f"after {name}")
        return result

    return call


def _report(step):
    if (listener := _listener.get()) is not None:
        with reporting_steps(None):
            listener(step)
