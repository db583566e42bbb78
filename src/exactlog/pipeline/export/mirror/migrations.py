"""Compares a topic's successive declarations.

A migration sends no events, although it may change every row. For each column, the mirror either knows what the
database did to the older rows and does the same, or records that the column is outdated until the next snapshot.
"""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Final

from pyspark.sql import types as t

from exactlog.pipeline.export.columns.evolution import covers
from exactlog.pipeline.export.mirror.column_types import Step, holds
from exactlog.pipeline.export.mirror.conversions import can_convert
from exactlog.pipeline.export.mirror.declarations import UNBOUNDED, Column, Declaration
from exactlog.pipeline.export.mirror.notices import MirrorNotice, column_converted, column_dropped
from exactlog.pipeline.export.mirror.scan import EventRun
from exactlog.pipeline.export.mirror.state import MirrorState, OutdatedColumn
from exactlog.pipeline.export.table.snapshot_marks import Position

_ROUNDED_TIMES: Final = {("MicroTimestamp", "Timestamp"), ("MicroTime", "Time")}


class Migrations:
    """Applies the declarations of one pass to a topic's state.

    Attributes:
        steps: the declarations, in order.
        filled: where each column was added whose default the stored rows must get, by its name in lower case.
    """

    def __init__(self, topic: str, state: MirrorState) -> None:
        self.steps: list[Step] = []
        self.filled: dict[str, Position] = {}
        self._topic = topic
        self._state = state

    def follow(self, partitions: Iterable[Sequence[EventRun]], undeclared: t.StructType | None) -> None:
        """Take the runs of each partition. `undeclared` is the type of rows that no recorded declaration describes."""
        state = self._state
        runs = list(heapq.merge(*partitions, key=lambda each: each.rank))
        for run in runs:
            new = run.declaration
            if new is None:
                continue
            # An earlier declaration returns without a migration if its partition lags, if the connector repeats events
            # after a restart, or if an earlier run stopped between two commits of one pass.
            is_repeated = new.fingerprint in state.fingerprints and run.rank <= state.declared_at
            if is_repeated or new == state.declaration:
                self.steps.append(Step(new, new))
                continue
            old = state.declaration
            if old is None and undeclared is not None:
                old = _implied_declaration(undeclared, new)
            if old is not None:
                self._compare(old, new, run)
            self.steps.append(Step(old, new))
            state.declaration = new
            state.declared_at = run.rank
            state.fingerprints.add(new.fingerprint)
        for run in runs:
            self._outdate_through(run)

    def notices(self, table: t.StructType) -> Iterator[MirrorNotice]:
        """Report the columns of a table that the steps have dropped, or converted to their present type."""
        for (previous, declaration), field in product(self.steps, table):
            old = None if previous is None else previous.find(field.name)
            new = declaration.find(field.name)
            if old is None:
                continue
            if new is None:
                if (self._state.declaration or declaration).find(field.name) is None:  # It may have returned.
                    yield column_dropped(self._topic, field.name)
            elif new.data_type == field.dataType and can_convert(old.data_type, new.data_type):
                yield column_converted(self._topic, field.name, old=old.type_name, new=new.type_name)

    def _outdate_through(self, run: EventRun) -> None:
        """Keep the rows of old events that the connector has repeated from counting as newer than a migration."""
        state = self._state
        if run.declaration is None or run.last is None or state.declaration is None:
            return
        after = Position(run.last.partition, run.last.offset + 1, run.last.time_ms + 1)
        for name, outdated in state.outdated.items():
            old = run.declaration.find(name)
            new = state.declaration.find(name)
            is_older = old is None or new is None or _effect_of_change(old, new) is not None
            if is_older and after.is_after(outdated.since):
                state.outdated[name] = OutdatedColumn(after, outdated.reason)

    def _compare(self, old: Declaration, new: Declaration, run: EventRun) -> None:
        left = [column.name for column in old.columns if new.find(column.name) is None]
        for column in new.columns:
            before = old.find(column.name)
            reason = self._add(column, left, run) if before is None else _effect_of_change(before, column)
            if reason is not None:
                self._state.outdated[column.name.lower()] = OutdatedColumn(run.start, reason)
        for name in left:
            self._state.dropped.add(name.lower())
            self._state.fills.pop(name.lower(), None)
            self._state.outdated.pop(name.lower(), None)
            self.filled.pop(name.lower(), None)

    def _add(self, column: Column, left: Sequence[str], run: EventRun) -> str | None:
        """Plan the fill of a new column, or return why its older cells are unknown."""
        key = column.name.lower()
        if left:
            return f"it may be the new name of {' or '.join(left)}"
        if key in self._state.dropped:
            return "it was dropped and added again"
        if not column.is_required:
            return "it was added with a default, but allows NULL" if column.has_default else None
        if column.constant is None:
            return "it was added as NOT NULL, and Debezium declares no constant default"
        if column.name in run.doubtful_defaults:
            return f"Debezium declares its default as {column.constant!r}, which may be a placeholder or incomplete"
        self._state.fills[key] = column
        self.filled[key] = run.start
        return None


def _effect_of_change(old: Column, new: Column) -> str | None:
    """Return None if the mirror can derive the new cells from the old ones, and otherwise the reason."""
    if (old.source_type, new.source_type) in _ROUNDED_TIMES:
        return "its times have lost digits"
    if _is_derivable(old, new):
        return None
    return f"its type has changed from {old.type_name} to {new.type_name}"


def _is_derivable(old: Column, new: Column) -> bool:
    before = old.data_type
    after = new.data_type
    if before is None or after is None or before == after:
        return before == after
    if isinstance(before, t.IntegralType):
        return isinstance(after, t.IntegralType | t.DecimalType | t.DoubleType | t.StringType | t.BooleanType)
    if isinstance(before, t.DecimalType):
        return new.source_type == UNBOUNDED or (isinstance(after, t.DecimalType) and after.scale >= before.scale)
    if isinstance(before, t.AtomicType):  # Each database prints booleans, floats and times in its own way.
        return can_convert(before, after) and not isinstance(after, t.StringType)
    return covers(after, before, can_widen=True)


def _implied_declaration(stored: t.StructType, first: Declaration) -> Declaration:
    """Describe the rows of an earlier release by the table's columns, and by the first declaration where it fits."""
    columns = []
    for field in stored:
        column = first.find(field.name)
        if column is None or not (column.source_type == UNBOUNDED or holds(field.dataType, column)):
            column = Column(field.name, field.dataType.jsonValue())
        columns.append(column)
    return Declaration(tuple(columns))
