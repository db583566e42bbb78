"""Finds where the declaration of each partition's events changes. It decodes only the first event of each run."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
import pyarrow as pa
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.mirror.declarations import Declaration, avro_declaration, connect_declaration
from exactlog.pipeline.export.table.snapshot_marks import Position, position_at
from exactlog.pipeline.read.inference import HEADERS, scan_tasks, tolerant_rows
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice, Source
from exactlog.pipeline.typed.debezium import MALFORMED, source_time_ms
from exactlog.pipeline.typed.registry.columns import row_type
from exactlog.pipeline.typed.value_schema import is_from_registry
from exactlog.type_preparation import prepared

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

    from exactlog.schemas.values.resolver import Resolver

_RECORDS: Final = pa.schema(
    {
        "value": pa.binary(),
        "headers": HEADERS,
        "partition": pa.int32(),
        "offset": pa.int64(),
        "timestamp": pa.timestamp("us", "UTC"),
    }
)
_EMPTY_VALUES: Final = (0, "", "{}", "AA==", b"\0")
"""Zero, false and empty text, as events in JSON and Avro hold them."""
_EMPTY_CONSTANT: Final = re.compile(r"|0(\.0*)?|false|\{\}")
_SQL_KEYWORD: Final = re.compile(r"CURRENT_(USER|ROLE|SCHEMA|CATALOG|DATE|TIME|TIMESTAMP)|SESSION_USER")


class EventRun(Struct, frozen=True):
    """Consecutive events of a partition that have one declaration, or none.

    Attributes:
        source_ms: when the database made the first change, or 0.
        doubtful_defaults: the columns whose declared default may not be the database's.
        last: its last event, if the scan has reached that.
    """

    start: Position
    declaration: Declaration | None
    source_ms: int = 0
    doubtful_defaults: frozenset[str] = frozenset()
    last: Position | None = None

    @property
    def rank(self) -> tuple[int, int, int]:
        """Orders runs as the database did, even if the connector sends some again after a restart."""
        return self.source_ms, self.start.time_ms, self.start.offset


type _Decode = Callable[[], Any]
type Runs = dict[TopicPartition, list[EventRun]]


class _Envelope(Struct):
    schema: msgspec.Raw


_decode_envelope: Final = msgspec.json.Decoder(prepared(_Envelope)).decode
_connect_declaration: Final = lru_cache(maxsize=64)(connect_declaration)


def scan_runs(spark: "SparkSession", options: ReadOptions, tasks: Sequence[Sequence[Slice]]) -> Runs:
    """Return the runs of each partition in offset order, with one Spark task for each group of slices."""
    runs: Runs = defaultdict(list)
    for found in scan_tasks(spark, options, tasks, _runs_in):
        for name, run in found:
            if not runs[name] or runs[name][-1].declaration != run.declaration:
                runs[name].append(run)
            else:
                runs[name][-1] = replace(runs[name][-1], last=run.last)
    return dict(runs)


def _runs_in(source: Source, pieces: Sequence[Slice], options: ReadOptions) -> list[tuple[TopicPartition, EventRun]]:
    reader = _Reader(options)
    found = []
    for piece in pieces:
        runs: list[EventRun] = []
        for records in tolerant_rows(source, [piece], _RECORDS):
            last_indexes = {}
            for index, declaration, decode in reader.declarations(records):
                if not runs or declaration is not runs[-1].declaration:
                    runs.append(_new_run(position_at(records, index), declaration, decode))
                last_indexes[len(runs) - 1] = index
            for number, index in last_indexes.items():
                runs[number] = replace(runs[number], last=position_at(records, index))
        found += [(TopicPartition(piece.topic, piece.partition), run) for run in runs]
    return found


def _new_run(start: Position, declaration: Declaration | None, decode: _Decode) -> EventRun:
    with suppress(DecodeError, *MALFORMED):  # The task that writes the rows marks a corrupt event.
        event = decode()
        doubtful: frozenset[str] = frozenset()
        if declaration is not None and event["source"].get("connector") == "postgresql":
            row = event["after"] or {}
            doubtful = frozenset(c.name for c in declaration.columns if _is_doubtful(c.constant, row.get(c.name)))
        return EventRun(start, declaration, source_time_ms(event) or 0, doubtful)
    return EventRun(start, declaration)


def _is_doubtful(default: str | None, cell: object) -> bool:
    """Return whether PostgreSQL's connector may have misread a default, given the column's cell in the first event."""
    if default is None or cell == default:
        return False
    # For a function such as nextval(), it declares zero or empty text. Only a row that has this value confirms it.
    if _EMPTY_CONSTANT.fullmatch(default):
        return cell not in _EMPTY_VALUES
    if _SQL_KEYWORD.fullmatch(default):
        return True
    # It ends a text at the next quote, as in 'it''s' or 'INV-' || nextval('numbers'), and does not pad a char(n).
    return isinstance(cell, str) and cell.startswith(default)


class _Reader:
    """Reads the declarations of events in JSON and Avro."""

    def __init__(self, options: ReadOptions) -> None:
        self._takes_json = not is_from_registry(options.value_schema)
        self._resolver: Resolver | None = None
        if "value" in options.registry_parts:
            from exactlog.pipeline.read.registry_schemas import open_lookup  # noqa: PLC0415  only a registry needs these
            from exactlog.schemas.values import resolver  # noqa: PLC0415

            self._resolver = resolver.Resolver(open_lookup(options).find)

    def declarations(self, records: pa.RecordBatch) -> Iterator[tuple[int, Declaration | None, _Decode]]:
        """Yield the position of each record with a value, its declaration, and a function that decodes its event."""
        framed = self._avro_events(records)
        for index, value in enumerate(records["value"].to_pylist()):
            if index in framed:
                yield index, *framed[index]
            elif value is not None:
                yield index, self._json_declaration(value), partial(_json_event, value)

    def _json_declaration(self, value: bytes) -> Declaration | None:
        try:
            return _connect_declaration(bytes(_decode_envelope(value).schema)) if self._takes_json else None
        except MALFORMED:
            return None

    def _avro_events(self, records: pa.RecordBatch) -> dict[int, tuple[Declaration, _Decode]]:
        if self._resolver is None:
            return {}
        from exactlog.pipeline.typed.registry.decoder import groups_of, id_headers  # noqa: PLC0415  only a registry needs it

        found: dict[int, tuple[Declaration, _Decode]] = {}
        for group in groups_of(self._resolver, records["value"], id_headers(records["headers"], is_key=False)):
            writer = group.framed.writer
            if writer.format == "AVRO" and (row := row_type(writer.type, unwraps=True)):
                declaration = avro_declaration(row)
                for index, payload in zip(group.indexes.tolist(), group.payloads.to_pylist(), strict=True):
                    found[index] = declaration, partial(writer.decode, payload)
        return found


def _json_event(value: bytes) -> object:
    return msgspec.json.decode(value)["payload"]
