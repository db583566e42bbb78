"""A `Processor` continues from the positions that a release stored in its group and its database."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from exactlog.errors import LogChangedError
from exactlog.testing import Broker
from tests.compatibility.write_processor_fixture import run_billing
from tests.support.archives import released_archives, unpack


@pytest.mark.parametrize("archive", released_archives("processor"))
def test_processor_continues_only_with_its_stored_database(tmp_path, archive):
    unpack(Path(__file__).with_name(archive), tmp_path)

    with Broker(data_dir=tmp_path / "data") as broker:
        with pytest.raises(LogChangedError, match="offset 1 with a database"):
            run_billing(broker, tmp_path / "other.db")
        run_billing(broker, tmp_path / "shop.db")

        assert [record.value for record in broker.records("invoices")] == [b"tea", b"cake"]
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert database.execute("SELECT * FROM bills").fetchall() == [(b"tea",), (b"cake",)]
