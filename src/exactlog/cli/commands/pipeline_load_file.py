"""Reads the file of `exactlog pipeline load` as Arrow batches of records. Text is read as `produce` reads it."""

import asyncio
import hashlib
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from exactlog.cli.commands.produce import RecordOptions
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.input import InputOptions, InputReader, Item
from exactlog.cli.formats.records import ProducibleRecord
from exactlog.cli.progress import Progress
from exactlog.core.codec.compression import Compression
from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.pipeline.typed.encode import encode_rows

_PARQUET_ROWS: Final = 4_096
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?")  # JSON's syntax, so 007 is text
_RECORDS: Final = pa.schema(
    [
        ("key", pa.binary()),
        ("value", pa.binary()),
        ("headers", pa.list_(pa.struct([("name", pa.string()), ("value", pa.binary())]))),
        ("timestamp", pa.timestamp("ms", "UTC")),
        ("partition", pa.int32()),
    ]
)
_cells_of: Final = msgspec.json.Decoder(dict[str, str]).decode


class FileOptions(msgspec.Struct, frozen=True):
    """How a file becomes records. All of it is part of the file's fingerprint.

    Attributes:
        text: how to read a text file. None for Parquet.
        nulls: the CSV cells that become null.
        infers_numbers: whether a CSV column that holds only numbers, nulls and empty cells is written as numbers.
    """

    text: InputOptions | None
    key_field: str | None = None
    nulls: tuple[str, ...] = ()
    infers_numbers: bool = False


@contextmanager
def open_file(path: Path, options: FileOptions, *, say: Callable[[str], None]) -> Iterator["LoadedFile"]:
    """Open a regular file. Raises `InvalidUsageError` for a pipe, which cannot be read twice."""
    if not path.is_file():
        raise InvalidUsageError(f"{path} is not a regular file", hint="Write a pipe with `exactlog produce`.")
    with path.open("rb", buffering=0) as stream:
        yield LoadedFile(stream, options, say=say)


class LoadedFile:
    """An open file, which must not change until its last row has been read."""

    def __init__(self, stream: BinaryIO, options: FileOptions, *, say: Callable[[str], None]) -> None:
        self._stream = stream
        self._options = options
        self._say = say
        self._state = self._current_state()

    def fingerprint(self) -> str:
        """Identify the file's bytes and the options."""
        self._stream.seek(0)
        digest = hashlib.sha256(ascii(msgspec.to_builtins(self._options)).encode())
        while chunk := self._stream.read(1 << 20):
            digest.update(chunk)
        return digest.hexdigest()

    def rows(self, progress: Progress) -> Iterator[pa.RecordBatch]:
        """Yield the records. Raises `InputError` or `InvalidUsageError`."""
        text = self._options.text
        yield from self._parquet_rows(progress) if text is None else self._text_rows(text, progress)
        if self._current_state() != self._state:
            raise InvalidUsageError(
                f"{self._stream.name} changed while it was being loaded; nothing was committed",
                hint="Load it again when it is complete.",
            )

    def _current_state(self) -> tuple[int, int]:
        status = os.fstat(self._stream.fileno())
        return status.st_size, status.st_mtime_ns

    def _parquet_rows(self, progress: Progress) -> Iterator[pa.RecordBatch]:
        key_field, count = self._options.key_field, 0
        try:
            parquet = pq.ParquetFile(self._stream)
            names = parquet.schema_arrow.names
            if len(set(names)) < len(names):
                raise InvalidUsageError(f"{self._stream.name} has two columns with one name", hint="Rename one.")
            if key_field is not None and key_field not in names:
                raise InvalidUsageError(
                    f"{self._stream.name} has no column {key_field!r} to use as the key",
                    hint=f"Its columns are: {', '.join(names)}.",
                )
            progress.total = parquet.metadata.num_rows
            for batch in parquet.iter_batches(_PARQUET_ROWS):
                yield encode_rows(batch, key_column=key_field)
                count += batch.num_rows
                progress.update(count)
        except (pa.ArrowException, OSError) as error:
            raise InvalidUsageError(
                f"{self._stream.name} cannot be read as Parquet: {str(error).strip()}",
                hint="Check that the file is complete, or pass another --format.",
            ) from error

    def _text_rows(self, text: InputOptions, progress: Progress) -> Iterator[pa.RecordBatch]:
        options, count = self._options, 0
        text_columns = self._text_columns(text) if options.infers_numbers else None
        converter = RecordOptions(
            topic="",
            partition=None,
            key=None,
            headers=(),
            compression=Compression.NONE,
            is_json=False,
            has_json_values=text.format != "csv",
            key_field=options.key_field,
        )
        progress.total = self._state[0]
        for items in self._items(text, self._say):
            if options.nulls or text_columns is not None:
                items[:] = [(line, self._typed(row, text_columns)) for line, row in items]
            yield _batch_of([record for line, item in items if (record := converter.record_of(item, number=line))])
            count += len(items)
            progress.update(count, done=self._stream.tell())

    def _text_columns(self, text: InputOptions) -> set[str]:
        """Read the whole file, and return the columns that have a cell other than a number."""
        names: set[str] = set()
        harmless = {"", *self._options.nulls}
        for items in self._items(text, lambda _: None):
            rows = [_cells_of(row) for _, row in items]
            for name in rows[0].keys() - names:
                if not all(map(_NUMBER.fullmatch, {row[name] for row in rows} - harmless)):
                    names.add(name)
        return names

    def _typed(self, row: bytes, text_columns: set[str] | None) -> bytes:
        cells: dict[str, object] = {}
        for name, cell in _cells_of(row).items():
            is_number = text_columns is not None and name not in text_columns
            is_null = cell in self._options.nulls or (is_number and not cell)
            cells[name] = None if is_null else msgspec.Raw(cell) if is_number else cell
        return msgspec.json.encode(cells)

    def _items(self, text: InputOptions, say: Callable[[str], None]) -> Iterator[list[Item]]:
        self._stream.seek(0)
        chunks = InputReader(self._stream, text, say=say).chunks()

        async def next_chunk() -> list[Item] | None:
            return await anext(chunks, None)

        with asyncio.Runner() as runner:
            while (items := runner.run(next_chunk())) is not None:
                yield items


def _batch_of(found: list[ProducibleRecord]) -> pa.RecordBatch:
    records = [each.record for each in found]
    columns = {
        "key": [record.key for record in records],
        "value": [record.value for record in records],
        "headers": [record.headers or None for record in records],
        "timestamp": [None if record.timestamp_ms == NO_TIMESTAMP else record.timestamp_ms for record in records],
        "partition": [each.partition for each in found],
    }
    return pa.RecordBatch.from_pydict(columns, schema=_RECORDS)
