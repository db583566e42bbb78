"""Finds the schemas of a read's topics: in the registry that its options name, or else in the log's own `_schemas`."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import pyarrow as pa
from msgspec.structs import replace

from exactlog.client.registry import RegistryClient
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY
from exactlog.core.model.errors import DecodeError, NotFoundError
from exactlog.core.model.topic_name import SCHEMAS_TOPIC
from exactlog.pipeline.connection import TIMEOUT_PROPERTY
from exactlog.pipeline.read.inference import HEADERS, end_slices, scan_tasks, tolerant_rows
from exactlog.pipeline.read.read_options import ReadOptions, absolute_path
from exactlog.pipeline.read.source import Slice, Source
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.typed.debezium import ChangeReader
from exactlog.pipeline.typed.json_rows import rows_of
from exactlog.pipeline.typed.registry.columns import merged, row_type
from exactlog.pipeline.typed.registry.decoder import Group, groups_of, id_headers
from exactlog.pipeline.typed.registry.plan import RegistryPlan
from exactlog.pipeline.typed.registry.undeclared import undeclared_schema
from exactlog.schemas.values.json_schema import json_schema_type
from exactlog.schemas.values.lookup import HttpLookup, SchemaLookup, StoredLookup
from exactlog.schemas.values.resolver import Resolver, WriterName
from exactlog.schemas.values.value_types import Record
from exactlog.storage.fs.partition_links import resolve_log_path

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SAMPLED_OFFSETS: Final = 1_000
"""The number of offsets that a read samples at each end of a partition, if no subject describes the records."""

_RECORDS: Final = pa.schema([("key", pa.binary()), ("value", pa.binary()), ("headers", HEADERS)])


class UsedSchema(NamedTuple):
    """A schema that a key or a value was written with. `part` is `key` or `value`.

    `undeclared` is a JSON Schema of the properties that the content had beyond it.
    """

    part: str
    name: WriterName
    undeclared: str | None = None


def open_lookup(options: ReadOptions) -> SchemaLookup:
    if options.value_format.registry is None:
        return StoredLookup(partial(_stored_records, options))
    timeout = dict(options.client_properties).get(TIMEOUT_PROPERTY)
    return HttpLookup(RegistryClient(options.value_format.registry, timeout_ms=int(timeout) if timeout else None))


def plan_registry(options: ReadOptions, used: Collection[UsedSchema] | None = None) -> RegistryPlan:
    """Derive the columns from the versions of each topic's subject, and from the schemas that the records use.

    Args:
        used: the result of `scan_schemas`. None samples the records, if that is necessary.
    """
    path = None if options.path is None else absolute_path(options.path)
    options = replace(options, path=path, starting_version=None)
    lookup = open_lookup(options)
    resolver, columns = Resolver(lookup.find), {}
    with closing(open_source(options, _RECORDS.names)) as source:
        topics = sorted({name.topic for name in source.extents()})
        for part in options.registry_parts:
            subjects = [lookup.ids_of(f"{topic}-{part}") for topic in topics]
            # Only the records say which Protobuf message they hold, or which properties beyond their JSON Schema.
            if used is None and not all(ids and _is_avro(lookup, ids[0]) for ids in subjects):
                used = _used_by(source, end_slices(source.extents(), SAMPLED_OFFSETS), options, resolver)
            names = [each.name for each in used or () if each.part == part]
            unwraps = part == "value" and options.value_format.unwrap is not None
            declared = _rows(resolver, [each for ids in subjects for each in ids], names, unwraps=unwraps)
            extras = sorted({each.undeclared for each in used or () if each.part == part and each.undeclared})
            others = (json_schema_type(text, {}) for text in extras)
            columns[part] = merged([*declared, *(each for each in others if isinstance(each, Record))])
    return RegistryPlan(partial(open_lookup, options), **columns)


def scan_schemas(spark: "SparkSession", options: ReadOptions, tasks: Sequence[Sequence[Slice]]) -> set[UsedSchema]:
    """Return the schemas of all records of the slices, with one Spark task for each group of slices."""
    return set().union(*scan_tasks(spark, options, tasks, _used_by))


def _used_by(
    source: Source, pieces: Sequence[Slice], options: ReadOptions, resolver: Resolver | None = None
) -> set[UsedSchema]:
    resolver = resolver or Resolver(open_lookup(options).find)
    unwraps = options.value_format.unwrap is not None
    return {
        UsedSchema(part, group.framed.name, _undeclared(group, unwraps=part == "value" and unwraps))
        for rows in tolerant_rows(source, pieces, _RECORDS)
        for part in options.registry_parts
        for group in groups_of(resolver, rows[part], id_headers(rows["headers"], is_key=part == "key"))
    }


def _undeclared(group: Group, *, unwraps: bool) -> str | None:
    writer = group.framed.writer
    if writer.format != "JSON":
        return None
    if not unwraps:
        return undeclared_schema(writer.type, group.payloads)
    row, changes = row_type(writer.type, unwraps=True), list(map(ChangeReader().read, group.payloads.to_pylist()))
    return None if row is None else undeclared_schema(row, rows_of(changes).drop_null())


def _is_avro(lookup: SchemaLookup, schema_id: int) -> bool:
    source = lookup.find(schema_id)
    return source is not None and source.schema.type == "AVRO"


def _rows(resolver: Resolver, ids: Sequence[int], used: Sequence[WriterName], *, unwraps: bool) -> Iterator[Record]:
    """Yield the row types of the subjects' versions, and then of the used schemas with the highest id first."""
    ordered = sorted(used, key=lambda name: (-name.key if isinstance(name.key, int) else 0, str(name)))
    writers = [resolver.writer(name) for name in ordered]
    messages = {each.type.names for each in writers if each.format == "PROTOBUF" and isinstance(each.type, Record)}
    versions = []
    for name in (WriterName(key, at) for key in ids for at in sorted({(0,), *(each.indexes for each in used)})):
        with suppress(DecodeError):  # This version has no such message, or was deleted just now.
            writer = resolver.writer(name)
            if writer.format != "PROTOBUF" or not messages or getattr(writer.type, "names", None) in messages:
                versions.append(writer)
    rows = (row_type(writer.type, unwraps=unwraps) for writer in dict.fromkeys([*versions, *writers]))
    return (row for row in rows if row is not None and row.fields)


def _stored_records(options: ReadOptions) -> Iterator[tuple[bytes | None, bytes | None]]:
    """Read the newest `_schemas` of the log, or that of the backup's cut, whichever version the read itself is of."""
    path = options.path
    if path is not None and not options.reads_backup and Path(path, DELTA_LOG_DIRECTORY).is_dir():
        path = str(resolve_log_path(Path(path)).parent)
    own = ReadOptions(
        path=path,
        bootstrap=options.bootstrap,
        client_properties=options.client_properties,
        topics=(SCHEMAS_TOPIC,),
        backup_cut=options.backup_cut,
        backup_time_ms=options.backup_time_ms,
    )
    with closing(open_source(own, _RECORDS.names)) as source:
        try:
            extents = source.extents()
        except NotFoundError as error:
            raise NotFoundError(
                f"no schema registry is named, and the log has no topic {SCHEMAS_TOPIC}",
                hint="Name the registry with --registry URL, registry=URL or the option schema.registry.url.",
            ) from error
        pieces = [Slice(*name, each.start_offset, each.end_offset, each.version) for name, each in extents.items()]
        for rows in tolerant_rows(source, pieces, _RECORDS):
            yield from zip(rows["key"].to_pylist(), rows["value"].to_pylist(), strict=True)
