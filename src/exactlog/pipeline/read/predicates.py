"""Translates Spark's pushed-down filters into a narrower read.

A filter is consumed if the narrowed read satisfies it exactly, and Spark then drops it. Spark still applies all other
filters, including those that narrow the read only in part. No filter changes `row_seq`.
"""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from pyspark.sql.datasource import (
    EqualTo,
    Filter,
    GreaterThan,
    GreaterThanOrEqual,
    In,
    IsNotNull,
    LessThan,
    LessThanOrEqual,
)

from exactlog.pipeline.read.narrowing import Interval, Narrowing

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NEVER_NULL: Final = frozenset({"topic", "partition", "offset"})
_COMPARISONS: Final = (EqualTo, GreaterThan, GreaterThanOrEqual, LessThan, LessThanOrEqual)


class Pushed(Struct, frozen=True):
    """The narrowing that filters produce, and the filters that Spark must still apply."""

    narrowing: Narrowing
    left: tuple[Filter, ...]


def push_predicates(predicates: Iterable[Filter]) -> Pushed:
    """Narrow a read by a conjunction of filters.

    Filters on `topic` and `partition`, and comparisons of `offset`, are consumed. Filters on `timestamp` and
    `delta_version`, and lists of offsets, narrow the read but are also returned to Spark.
    """
    narrowing = Narrowing()
    left = []
    for predicate in predicates:
        narrowed, is_consumed = _narrow(narrowing, predicate)
        narrowing = narrowed
        if not is_consumed:
            left.append(predicate)
    return Pushed(narrowing, tuple(left))


def _narrow(narrowing: Narrowing, predicate: Filter) -> tuple[Narrowing, bool]:
    match predicate:
        case IsNotNull(attribute=(column,)):
            return narrowing, column in _NEVER_NULL
        case EqualTo(attribute=("topic",), value=str() as topic):
            return _choose_topics(narrowing, [topic]), True
        case In(attribute=("topic",), value=values) if all(isinstance(value, str) for value in values):
            return _choose_topics(narrowing, values), True
        case In(attribute=(column,), value=values) if values and all(_is_number(value) for value in values):
            return _choose_numbers(narrowing, column, values)
        case EqualTo() | GreaterThan() | GreaterThanOrEqual() | LessThan() | LessThanOrEqual():
            return _compare(narrowing, predicate)
        case _:
            return narrowing, False


def _choose_topics(narrowing: Narrowing, topics: Iterable[str]) -> Narrowing:
    chosen = frozenset(topics)
    return replace(narrowing, topics=chosen if narrowing.topics is None else chosen & narrowing.topics)


def _choose_numbers(narrowing: Narrowing, column: str, values: Sequence[int]) -> tuple[Narrowing, bool]:
    span = Interval(min(values), max(values))
    match column:
        case "partition":
            chosen = frozenset(values)
            before = narrowing.partition_numbers
            return replace(narrowing, partition_numbers=chosen if before is None else chosen & before), True
        case "offset":
            return replace(narrowing, offsets=narrowing.offsets & span), False
        case "delta_version":
            return replace(narrowing, versions=narrowing.versions & span), False
        case _:
            return narrowing, False


def _compare(
    narrowing: Narrowing, predicate: EqualTo | GreaterThan | GreaterThanOrEqual | LessThan | LessThanOrEqual
) -> tuple[Narrowing, bool]:
    if len(predicate.attribute) != 1:
        return narrowing, False
    column, value = predicate.attribute[0], predicate.value
    if column == "timestamp":
        return _not_before(narrowing, predicate), False
    if not _is_number(value):
        return narrowing, False
    interval = _interval(predicate)
    match column:
        case "partition":
            return replace(narrowing, partitions=narrowing.partitions & interval), True
        case "offset":
            return replace(narrowing, offsets=narrowing.offsets & interval), True
        case "delta_version":
            return replace(narrowing, versions=narrowing.versions & interval), False
        case _:
            return narrowing, False


def _interval(predicate: EqualTo | GreaterThan | GreaterThanOrEqual | LessThan | LessThanOrEqual) -> Interval:
    value: int = predicate.value
    match predicate:
        case EqualTo():
            return Interval(value, value)
        case GreaterThan():
            return Interval(low=value + 1)
        case GreaterThanOrEqual():
            return Interval(low=value)
        case LessThan():
            return Interval(high=value - 1)
        case LessThanOrEqual():
            return Interval(high=value)


def _not_before(
    narrowing: Narrowing, predicate: EqualTo | GreaterThan | GreaterThanOrEqual | LessThan | LessThanOrEqual
) -> Narrowing:
    """Apply a lower time bound.

    Timestamps are not ordered, so only the records before the first match can be skipped.
    """
    value = predicate.value
    if isinstance(predicate, LessThan | LessThanOrEqual) or not isinstance(value, datetime):
        return narrowing
    aware = value if value.tzinfo is not None else value.replace(tzinfo=UTC)
    timestamp_ms = (aware - _EPOCH) // timedelta(milliseconds=1)
    before = narrowing.not_before_ms
    return replace(narrowing, not_before_ms=timestamp_ms if before is None else max(before, timestamp_ms))


def _is_number(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)
