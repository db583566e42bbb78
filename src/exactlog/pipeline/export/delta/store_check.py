"""Tests that a bucket has conditional writes, which are all that keeps two Delta writers from taking one version."""

import logging
from typing import Final

from exactlog.pipeline.export.table.target import TargetError
from exactlog.pipeline.locations import Location

_log = logging.getLogger("exactlog.pipeline")

_PROBE: Final = "_exactlog/conditional-write-test"
"""It stays in the table, so that a later test takes one request and needs no right to delete."""
_CONTENT: Final = b"exactlog writes this object twice to test the store.\n"


def check_conditional_writes(table: Location, *, is_new: bool) -> None:
    """Raise `TargetError` for a new table on a store that overwrites objects. Log a warning for an existing one."""
    probe = table.child(_PROBE)
    with table.errors("write to"):
        if not (probe.create_object(_CONTENT) and probe.create_object(_CONTENT)):
            return
    problem = f"the store of {table} ignores conditional writes, so an export can overwrite another writer's commit"
    hint = (
        "Use a store that has them, and gs:// instead of s3:// for Google. If only one export at a time writes to the "
        "table, and no other program, pass --single-writer or single_writer=True."
    )
    if not is_new:
        _log.warning("%s. %s", problem, hint)
        return
    probe.delete()
    raise TargetError(problem, hint=hint)
