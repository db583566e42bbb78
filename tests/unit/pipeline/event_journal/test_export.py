"""A task that exports journals holds a bounded amount of their events."""

from exactlog.pipeline.event_journal import export
from exactlog.testing import Broker
from tests.support.export_targets import Parquet
from tests.support.replicated_store import replicate, write_journals
from tests.support.spark_in_process import SparkInProcess


def test_batches_of_large_events_are_limited_in_bytes(tmp_path, monkeypatch):
    async def write(journals):
        for _ in range(25):
            await journals["scans", "a"].append([b"x" * 500_000])

    def record_sizes(*arguments):
        for batch in batches(*arguments):
            sizes.append(batch.nbytes)
            yield batch

    sizes = []
    store, batches = f"sqlite:{tmp_path}/store.db", export._batches
    monkeypatch.setattr(export, "_batches", record_sizes)
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("scans", 1)
        write_journals(broker, store, write)
        replicate(broker, store, "scans")

    export.export_journals(SparkInProcess(), store=store, target=tmp_path / "table", kind="parquet")

    assert Parquet(tmp_path / "table").rows()["seq_nr"].to_pylist() == list(range(1, 26))
    assert max(sizes) < 9 * 2**20
