"""Spark reads a backup, with no broker and no data directory."""

import json
import shutil
import subprocess
import sys

import pytest

from exactlog.backup import create_backup, restore_backup
from exactlog.pipeline import export_parquet, register_tables
from tests.backup.support import back_up_now, backed_up_broker, producer_of
from tests.peers.s3_server import running_s3_server
from tests.support.raw_client import RawClient, batch_of

pytestmark = pytest.mark.peer


def pairs(frame):
    return sorted((row.topic, bytes(row.value)) for row in frame.collect())


def test_reads_of_a_backup_have_whole_transactions_and_followers_miss_none(spark, tmp_path):
    url, exported, streamed = str(tmp_path / "backup"), tmp_path / "exported", str(tmp_path / "streamed")
    quick_only = [("credits", b"quick"), ("debits", b"quick")]

    def follow():
        export_parquet(spark, target=exported, path=url, partition_by_date=False)
        stream = spark.readStream.format("exactlog").load(url).select("topic", "value").writeStream
        stream.option("checkpointLocation", str(tmp_path / "checkpoint")).trigger(once=True).start(
            streamed
        ).awaitTermination()

    with backed_up_broker(tmp_path / "data", url) as broker, RawClient(broker.port) as raw:
        debits, credit = raw.create_topic("debits"), raw.create_topic("credits")
        slow, quick = producer_of(raw, "slow"), producer_of(raw, "quick")
        slow.timeout_ms = 600_000
        slow.init()
        slow.produce((debits, 0, b"slow"))
        quick.produce((debits, 0, b"quick"), (credit, 0, b"quick"))
        quick.end()
        cut = back_up_now(broker.bootstrap_servers)
        frame = spark.read.format("exactlog").load(url)
        assert pairs(frame) == quick_only
        register_tables(spark, path=url)
        follow()
        assert not slow.end()
        back_up_now(broker.bootstrap_servers)
    shutil.rmtree(tmp_path / "data")

    assert pairs(frame.where("offset >= 0")) == quick_only, "a DataFrame stays on its cut"
    assert spark.sql("SELECT (SELECT count(*) FROM debits), (SELECT count(*) FROM credits)").first() == (1, 1)
    assert pairs(spark.read.format("exactlog").option("backupCut", cut).load(url)) == quick_only
    follow()
    everything = sorted([*quick_only, ("debits", b"slow")])
    assert pairs(spark.read.parquet(str(exported))) == pairs(spark.read.parquet(streamed)) == everything
    restore_backup(url, tmp_path / "restored")
    from_backup, from_restored = (
        spark.read.format("exactlog").load(path) for path in (url, str(tmp_path / "restored"))
    )
    assert from_backup.collect() == from_restored.collect()


def test_sql_command_reads_a_backup_in_a_bucket(tmp_path, monkeypatch):
    with backed_up_broker(tmp_path / "data", "") as broker, RawClient(broker.port) as raw:
        raw.produce(raw.create_topic("orders"), batch_of(b'{"amount": 3}', b'{"amount": 4}'))
    with running_s3_server() as s3:
        s3.export(monkeypatch)
        url = f"s3a://{s3.create_bucket()}/backup"
        create_backup(url, tmp_path / "data")
        shutil.rmtree(tmp_path / "data")
        query = "SELECT sum(amount) AS total FROM orders"
        command = [sys.executable, "-m", "exactlog", "pipeline", "sql", query, "--path", url, "--json"]
        done = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, check=False)
    assert (done.returncode, json.loads(done.stdout or "null")) == (0, [{"total": 7}]), done.stderr
