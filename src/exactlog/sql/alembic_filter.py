"""Keeps the tables of an event journal store and of an outbox out of the migrations that Alembic generates.

They cannot be declared as models. Alembic would then create a store's tables in every database, and an outbox's tables
without their trigger.
"""

import logging
from functools import cache
from importlib.util import find_spec
from typing import TYPE_CHECKING

from exactlog.sql.table_names import OUTBOX_TABLES, STORE_TABLES

if TYPE_CHECKING:
    from alembic.operations.ops import UpgradeOps


@cache
def keep_own_tables() -> None:
    """Register the filter for this process, if Alembic is installed."""
    # A project's folder of migrations often has the name `alembic` too.
    if find_spec("alembic") is None or find_spec("alembic.autogenerate") is None:
        return
    from alembic import util  # noqa: PLC0415  optional dependency
    from alembic.autogenerate import comparators  # noqa: PLC0415  optional dependency

    # Before Alembic 1.18, functions run in the order of their registration.
    priorities = getattr(util, "DispatchPriority", None)
    options = {} if priorities is None else {"priority": priorities.LAST}
    comparators.dispatch_for("schema", **options)(_remove_own_operations)


def _remove_own_operations(_context: object, upgrade: "UpgradeOps", _schemas: object) -> None:
    """Recognize a store by all of its tables, because an application may have its own `setting` or `journal`."""
    from alembic.operations.ops import DropTableOp, ModifyTableOps  # noqa: PLC0415  optional dependency

    dropped = {(each.schema, each.table_name) for each in upgrade.ops if isinstance(each, DropTableOp)}
    stores = {schema for schema, _ in dropped if all((schema, table) in dropped for table in STORE_TABLES)}
    if stores:  # Alembic has already logged them as removed, and its configuration shows only its own loggers
        logging.getLogger("alembic.exactlog").info(
            "Keeping the event journal store's tables and their indexes: %s", ", ".join(STORE_TABLES)
        )
    outbox = {(schema, table) for schema, table in dropped if table in OUTBOX_TABLES}
    if outbox:
        logging.getLogger("alembic.exactlog").info("Keeping the outbox's tables and their indexes")
    kept = outbox | {(schema, table) for schema in stores for table in STORE_TABLES}
    upgrade.ops[:] = [
        each
        for each in upgrade.ops
        if not (isinstance(each, DropTableOp | ModifyTableOps) and (each.schema, each.table_name) in kept)
    ]
