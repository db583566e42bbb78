"""A load by columns gives the records, errors and advice of a reader that takes one row and one cell at a time."""

import io
import json
from types import SimpleNamespace

import msgspec
import pyarrow as pa
import pytest

from exactlog.core.text.decoding import InputError
from exactlog.core.text.json_values import JsonSplitter
from exactlog.inputs.reader import InputOptions, InputReader
from exactlog.pipeline.connection import connection_to
from exactlog.pipeline.load import file_reader
from exactlog.pipeline.load.plan import LoadOptions, plan_load
from exactlog.pipeline.typed import csv_cells, record_times
from exactlog.pipeline.typed.notations import form_of
from exactlog.pipeline.typed.types_header_format import header_column
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.pipeline.write.encode import to_record_rows
from tests.support.generated_files import generated_file

SEEDS_PER_CASE = 50


class TypesByCell(csv_cells.CsvTypes):
    """It has no limit on samples and forms, which the generated files do not reach."""

    def observe(self, lines, columns):
        for name, column in columns.items():
            cells = column.to_pylist()
            self._samples.setdefault(name, set()).update(cells)
            filled = [cell for cell in dict.fromkeys(reversed(cells)) if cell not in self._format.nulls]
            self._forms.setdefault(name, {}).update({form_of(cell.strip()): cell for cell in filled})
            for line, cell in zip(lines, cells, strict=True):
                if kind := self._widened(self._kinds.get(name), cell):
                    self._kinds[name] = kind
                if kind == "string":
                    self._misfits.setdefault(name, (line, cell))

    def cell(self, name, text):
        if text in self._format.nulls:
            return None
        kind = self._column_kind(name)
        value = text if kind == "string" else self._value(text, kind)
        return msgspec.Raw(value) if value and self.is_literal(name) else value

    def row(self, item):
        return msgspec.json.encode({name: self.cell(name, text) for name, text in json.loads(item).items()})


class FileByRow(file_reader.LoadedFile):
    """Builds each record as `produce` does."""

    def _csv_rows(self, text, converter):
        self._stream.seek(0)
        for items in InputReader(self._stream, text, say=self._say).file_chunks():
            values = [(line, self._types.row(item)) for line, item in items] if text.format == "csv" else items
            records = [converter.record_of(value, number=line).record for line, value in self._completed(values)]
            columns = {"key": [each.key for each in records], "value": [each.value for each in records]}
            if time_field := self._options.time_field:
                columns["timestamp"] = time_field.with_proven(self._format).of_items(self._completed(items))
            yield pa.record_batch({**columns, "headers": header_column(self._types.declaration(), len(items))})

    _json_rows = _csv_rows


def outcome(load):
    """Return all that a user sees of a load, in order."""
    seen = []
    with file_reader.open_file(load.source, load.reading, say=seen.append) as file:
        try:
            for batch in file.rows(SimpleNamespace(update=lambda *_, **__: None)):
                rows = to_record_rows(batch, now_ms=0)
                columns = (rows.keys, rows.values, rows.headers, rows.timestamps_ms)
                seen += zip(*(column.tolist() for column in columns), strict=True)
        except InputError as error:
            return [*seen, str(error), error.hint]
        return seen + file.advice()


def outcome_by_row(load):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(file_reader, "LoadedFile", FileByRow)
        patch.setattr(file_reader, "CsvTypes", TypesByCell)
        patch.setattr(file_reader.CsvColumns, "_take", lambda *_: False)
        patch.setattr(JsonSplitter, "_take_object_lines", lambda *_: [])
        patch.setattr(csv_cells, "may_be_time", lambda *_: True)
        patch.setattr(record_times, "plain_times", lambda cells, *_, **__: pa.nulls(len(cells)))
        return outcome(load)


def planned_load(folder, seed):
    name, content, options, stated = generated_file(seed)
    (folder / name).parent.mkdir(parents=True)
    (folder / name).write_bytes(content)
    target = {"connection": connection_to("127.0.0.1:9092"), "topic": "t"}  # Planning and reading contact no broker.
    (load,) = plan_load([str(folder)], LoadOptions(**target, value_format=ValueFormat(**stated), **options))
    return load


@pytest.mark.sample(2)
@pytest.mark.parametrize("first_seed", range(0, 20 * SEEDS_PER_CASE, SEEDS_PER_CASE))
def test_load_by_columns_equals_a_load_by_rows(tmp_path, monkeypatch, first_seed):
    for seed in range(first_seed, first_seed + SEEDS_PER_CASE):
        load = planned_load(tmp_path / str(seed), seed)
        with monkeypatch.context() as patch:
            if seed % 3:
                for module in ("inputs.reader", "pipeline.load.csv_columns"):
                    patch.setattr(f"exactlog.{module}.CHUNK_BYTES", 701)

            assert outcome(load) == outcome_by_row(load), f"seed {seed}"


def test_rows_that_all_look_like_unlabelled_totals_are_still_split_by_columns(monkeypatch):
    monkeypatch.setattr("exactlog.pipeline.load.csv_columns.CHUNK_BYTES", 700)
    stream = io.BytesIO(b"parent,note,n\n" + b",,1.5\n" * 1000)

    chunks = list(file_reader.CsvColumns(stream, InputOptions(format="csv")))

    assert [line for chunk in chunks for line in chunk.lines] == list(range(2, 1002))
    assert all(isinstance(chunk.lines, range) for chunk in chunks[1:])
