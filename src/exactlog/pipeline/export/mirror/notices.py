"""What a mirror reports about its source table: each change that it followed, and each way in which it may differ."""

from typing import Final

from msgspec import Struct

_TAKE_SNAPSHOT: Final = "Take a new snapshot of the source table."


class MirrorNotice(Struct, frozen=True, kw_only=True):
    """One finding about the mirror of a topic.

    Attributes:
        kind: `column-converted`, `column-filled`, `column-dropped`, `column-outdated`, `type-kept`, `rows-missing`,
            `corrupt-rows`, `stale-rows` or `stale-rows-removed`.
        column: None if it is about rows.
        rows: the number of corrupt or stale rows.
        may_differ: whether the table may differ from its source. Every run repeats such a notice until it is remedied.
    """

    topic: str
    kind: str
    column: str | None = None
    rows: int | None = None
    may_differ: bool = False
    message: str
    remedy: str = ""

    @property
    def subject(self) -> tuple[str, str, str]:
        """A later notice about the same subject replaces this one."""
        return self.topic, self.kind, self.column or ""


def column_converted(topic: str, column: str, *, old: str, new: str) -> MirrorNotice:
    message = f"converted the older cells of column {column} from {old} to {new}"
    remedy = "If the migration computed other values, take a new snapshot."
    if "timestamp" in {old, new}:
        remedy = "If the migration ran in another zone than --time-zone, by default UTC, take a new snapshot."
    return MirrorNotice(topic=topic, kind="column-converted", column=column, message=message, remedy=remedy)


def column_filled(topic: str, column: str, default: str | None) -> MirrorNotice:
    message = f"filled the new column {column} in older rows with its default {default!r}"
    remedy = "If the column was added with another default, take a new snapshot."
    return MirrorNotice(topic=topic, kind="column-filled", column=column, message=message, remedy=remedy)


def column_dropped(topic: str, column: str) -> MirrorNotice:
    message = f"the events do not have column {column}, so it keeps its old cells and is NULL in new rows"
    remedy = "A new snapshot empties it."
    return MirrorNotice(topic=topic, kind="column-dropped", column=column, message=message, remedy=remedy)


def column_outdated(topic: str, column: str, reason: str) -> MirrorNotice:
    message = f"column {column} may differ from the source in older rows, because {reason}"
    return MirrorNotice(
        topic=topic, kind="column-outdated", column=column, may_differ=True, message=message, remedy=_TAKE_SNAPSHOT
    )


def type_kept(topic: str, column: str, *, kept: str, declared: str, may_differ: bool) -> MirrorNotice:
    message = f"column {column} stays {kept}, although its declared type is {declared}"
    if may_differ:
        message += "; a value that does not fit marks its row in _corrupt_record"
    remedy = "To get the declared type, take a new snapshot and export into a new table."
    return MirrorNotice(
        topic=topic, kind="type-kept", column=column, may_differ=may_differ, message=message, remedy=remedy
    )


def rows_missing(topic: str) -> MirrorNotice:
    message = (
        "the table may lack rows or changes, because an event changed a row that the table never had, or because "
        "events were deleted before their export or could not be applied"
    )
    return MirrorNotice(topic=topic, kind="rows-missing", may_differ=True, message=message, remedy=_TAKE_SNAPSHOT)


def corrupt_rows(topic: str, count: int) -> MirrorNotice:
    return MirrorNotice(
        topic=topic,
        kind="corrupt-rows",
        rows=count,
        may_differ=True,
        message=f"the table has {count} row(s) that are marked in _corrupt_record",
        remedy="Correct the values that do not fit in the source. If Debezium left one out, take a new snapshot.",
    )


def stale_rows(topic: str, count: int) -> MirrorNotice:
    return MirrorNotice(
        topic=topic,
        kind="stale-rows",
        rows=count,
        may_differ=True,
        message=f"the table has {count} row(s) that the last snapshot did not send",
        remedy="If that snapshot had no filter, pass --remove-stale-rows or remove_stale_rows=True.",
    )


def stale_rows_removed(topic: str, count: int) -> MirrorNotice:
    message = f"removed {count} row(s) that the last snapshot did not send"
    return MirrorNotice(topic=topic, kind="stale-rows-removed", rows=count, message=message)
