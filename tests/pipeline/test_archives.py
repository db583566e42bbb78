"""Spark's reads, views, exports and copies of a topic with archives."""

import pytest
from deltalake import DeltaTable

from exactlog.errors import DataLossError, InvalidOptionError
from exactlog.pipeline import copy_topics, export_delta, register_tables
from tests.backup.archiving import archive, broker, command, live

__all__ = ["archive", "broker"]

pytestmark = pytest.mark.peer


def add(broker, ids):
    for number in ids:
        broker.produce("usage", {"id": number})


@pytest.fixture
def export(spark, broker, tmp_path):
    def run(table, **options):
        log = {} if "path" in options else {"bootstrap": broker.bootstrap_servers}
        export_delta(spark, topics=["usage"], target=tmp_path / table, flatten=True, **log, **options)
        return sorted(DeltaTable(tmp_path / table).to_pyarrow_dataset().to_table()["id"].to_pylist())

    return run


def test_read_and_view_include_the_archives_only_if_asked(spark, broker, archive, tmp_path):
    add(broker, range(6))
    archive(2)
    archive(4)
    address = broker.bootstrap_servers
    reader = spark.read.format("exactlog")

    assert reader.load(bootstrap=address, topics="usage", archives=[str(tmp_path / "first")]).count() == 6
    register_tables(spark, bootstrap=address, topics=["usage"], value_schema="infer", archives=True)
    assert spark.sql("SELECT sum(id) FROM usage").first()[0] == 15
    register_tables(spark, bootstrap=address, topics=["usage"], value_schema="infer")
    with pytest.raises(Exception, match="archives=True"):
        spark.sql("SELECT sum(id) FROM usage").first()


def test_copy_includes_the_archives(spark, broker, archive, tmp_path):
    add(broker, range(6))
    archive(4)
    address = broker.bootstrap_servers
    copy = {"bootstrap": address, "topics": ["usage"], "to": address, "target_topic": "copy", "txn_app_id": "copy"}

    assert copy_topics(spark, **copy, checkpoint=tmp_path / "checkpoint", archives=True).rows == 6
    assert live(broker, "copy") == [b'{"id":%d}' % number for number in range(6)]


def test_lagging_export_continues_a_new_one_must_choose_and_an_archive_rewinds_none(broker, archive, export, tmp_path):
    add(broker, range(2))
    export("lagging")
    add(broker, range(2, 6))
    archive(3)
    archive(4)

    assert export("lagging") == list(range(6))
    with pytest.raises(DataLossError):
        export("new")
    assert export("new", archives=False) == [4, 5]
    with pytest.raises(InvalidOptionError, match="cannot add earlier records"):
        export("new", path=tmp_path / "first", accept_loss=True)
    assert export("whole", path=tmp_path / "first") == list(range(4))
    assert export("whole") == list(range(6))


def test_export_passes_a_gap_after_an_archive_only_if_the_loss_is_accepted(broker, archive, export):
    add(broker, range(6))
    archive(2)
    assert command(broker, "topic", "trim", "usage", "--to", "4", "--yes") == 0

    with pytest.raises(DataLossError, match="without an archive"):
        export("lake", archives=True)
    assert export("lake", archives=True, accept_loss=["records-lost"]) == [0, 1, 4, 5]


@pytest.mark.usefixtures("spark")
def test_query_command_has_the_option_as_a_flag(broker, archive, capsys):
    add(broker, range(4))
    archive(2)

    assert command(broker, "pipeline", "sql", "SELECT sum(id) AS total FROM usage", "--archives", "-o", "csv") == 0

    assert capsys.readouterr().out.split() == ["total", "6"]
