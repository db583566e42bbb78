"""The positions of `export_journals` in older tables, in rebuilt stores, and during a run."""

from contextlib import closing

import pytest

from exactlog.errors import LogChangedError
from exactlog.pipeline import export_journals
from exactlog.pipeline.export.delta.target import DeltaTarget
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.state import ExportState
from tests.contract.positions.logs import ChangingLog
from tests.contract.positions.readers import JournalExport
from tests.support.spark_in_process import SparkInProcess


@pytest.fixture
def reader(tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        log.create(["accounts"])
        yield JournalExport(log, "accounts")


def write(reader, *values):
    reader.log.transact({reader.topic: list(map(reader.record, values))})


def test_table_with_only_offsets_continues_and_is_protected_after_one_idle_run(reader, monkeypatch):
    commit = DeltaTarget.commit

    def commit_only_offsets(target, files, reached, *, before):
        offsets = {key: ExportedUpTo(each.offset) for key, each in reached.positions.items()}
        commit(target, files, ExportState(offsets), before=before)

    write(reader, "v1")
    with monkeypatch.context() as older_release:
        older_release.setattr(DeltaTarget, "commit", commit_only_offsets)
        reader.resume()

    assert reader.resume() == ["v1"]
    version = reader.report.target_version
    reader.resume()
    assert reader.report.target_version == version

    reader.log.recreate([reader.topic])
    write(reader, "w1", "w2", "w3")
    assert reader.attempt() is LogChangedError


def test_store_that_was_rebuilt_from_the_same_log_continues_the_table(reader, tmp_path):
    write(reader, "v1")
    reader.resume()
    reader.log.broker.restart()
    write(reader, "v2")

    reader.state = tmp_path / "rebuilt"

    assert reader.resume() == ["v1", "v2"]


def test_store_that_is_replaced_during_a_run_adds_no_rows(reader, tmp_path):
    def replace_log_and_store():
        for file in tmp_path.glob("accounts.db*"):
            file.unlink()
        reader.log.recreate([reader.topic])
        write(reader, "w1", "w2")
        reader.log.run(reader.replicate)
        return False

    write(reader, "v1")
    reader.log.run(reader.replicate)

    with pytest.raises(LogChangedError):
        export_journals(
            SparkInProcess(), store=reader.url, target=reader.target, share_count=1, is_stopping=replace_log_and_store
        )

    assert list(reader.target.rglob("*.parquet")) == []
    assert reader.resume() == ["w1", "w2"]
