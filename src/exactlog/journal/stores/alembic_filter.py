"""Keeps a store's tables out of the migrations that Alembic generates for a shared database.

They cannot be declared as models, because Alembic would then create them in every database, and the store migrates them
itself.
"""

import logging
from functools import cache
from importlib.util import find_spec
from typing import TYPE_CHECKING

from exactlog.journal.stores.postgres_format import TABLES

if TYPE_CHECKING:
    from alembic.operations.ops import UpgradeOps


@cache
def keep_store_tables() -> None:
    """Register the filter for this process, if Alembic is installed."""
    # A project's folder of migrations often has the name `alembic` too.
    if find_spec("alembic") is None or find_spec("alembic.autogenerate") is None:
        return
    from alembic import util  # noqa: PLC0415  optional dependency
    from alembic.autogenerate import comparators  # noqa: PLC0415  optional dependency

    # Before Alembic 1.18, functions run in the order of their registration.
    priorities = getattr(util, "DispatchPriority", None)
    options = {} if priorities is None else {"priority": priorities.LAST}
    comparators.dispatch_for("schema", **options)(_remove_store_operations)


def _remove_store_operations(_context: object, upgrade: "UpgradeOps", _schemas: object) -> None:
    """Recognize a store by all of its tables, because an application may have its own `setting` or `journal`."""
    from alembic.operations.ops import DropTableOp, ModifyTableOps  # noqa: PLC0415  optional dependency

    dropped = {(each.schema, each.table_name) for each in upgrade.ops if isinstance(each, DropTableOp)}
    stores = {schema for schema, _ in dropped if all((schema, table) in dropped for table in TABLES)}
    if stores:  # Alembic has already logged them as removed, and its configuration shows only its own loggers
        logging.getLogger("alembic.exactlog").info(
            "Keeping the event journal store's tables and their indexes: %s", ", ".join(TABLES)
        )
    upgrade.ops[:] = [
        each
        for each in upgrade.ops
        if not (isinstance(each, DropTableOp | ModifyTableOps) and each.schema in stores and each.table_name in TABLES)
    ]
