"""Stored exports resume at their offsets, and a stored upsert still knows its deleted keys."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from tests.compatibility.write_export_fixture import COLUMNS, HERE, TARGETS
from tests.support.export_targets import Exporter, Record


@pytest.mark.skipif(not Path(HERE).exists(), reason="the Iceberg table's paths need /proc")
@pytest.mark.parametrize(("name", "numbers"), [("upsert", [1]), ("iceberg", [1, 2]), ("parquet", [1, 2])])
def test_export_of_format_1_resumes(tmp_path, monkeypatch, name, numbers):
    shutil.unpack_archive(Path(__file__).with_name("export_1.tar.gz"), tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)
    kind, options = TARGETS[name]

    with closing(kind.target(**options)) as target:
        export = Exporter(target, COLUMNS)
        assert export.offset() == 2
        export.commit(Record(b"b", b'{"n": 2, "shop": "y"}', 10), partition=1)

    assert sorted(kind.rows()["n"].drop_null().to_pylist()) == numbers
