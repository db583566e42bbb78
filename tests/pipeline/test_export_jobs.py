"""Exports that follow a log: a table for each topic, upserts next to other writers, and workers without the disk."""

import json

import duckdb
import pytest
from confluent_kafka import Producer
from deltalake import DeltaTable

from exactlog.cli.main import main
from exactlog.errors import ChangeNotAppliedError, FilesMissingError, InvalidOptionError, NotFoundError
from exactlog.pipeline import export_delta, export_topics
from exactlog.pipeline.export.run import driver
from exactlog.pipeline.export.upsert.commit_order import CommitOrder
from exactlog.testing import Broker
from tests.support.export_targets import TARGETS, Delta, Iceberg, new_kind

pytestmark = pytest.mark.peer


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


def send(broker, topic, *values, key=None, **settings):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, **settings})
    for value in values:
        producer.produce(topic, value and json.dumps(value).encode(), key=key)
    assert producer.flush(60) == 0


def numbers(kind):
    return sorted(kind.rows()["n"].to_pylist())


def test_following_job_keeps_a_table_for_each_topic_although_one_fails(spark, broker, tmp_path):
    for topic in ("shop.bad", "shop.good", "other"):
        send(broker, topic, {"n": 1})
    (tmp_path / "shop.bad").mkdir()
    (tmp_path / "shop.bad" / "notes.txt").touch()
    commits = []

    def after_commit(line):
        if ": wave" in line:
            commits.append(line.partition(":")[0])
            if len(commits) == 1:
                send(broker, "shop.new", {"n": 2})
            elif len(commits) == 2:
                (tmp_path / "shop.bad" / "notes.txt").unlink()

    report = export_topics(
        spark,
        pattern=r"shop\..*",
        target=tmp_path,
        bootstrap=broker.bootstrap_servers,
        flatten=True,
        follow=True,
        interval_s=0.1,
        progress=after_commit,
        is_stopping=lambda: len(commits) == 3,
    )

    assert commits == ["shop.good", "shop.new", "shop.bad"]
    assert {path.name: numbers(Delta(path)) for path in tmp_path.iterdir()} == dict(
        zip(commits, [[1], [2], [1]], strict=True)
    )
    assert (report.rows, report.failed, report.is_stopped) == (3, 0, True)


@pytest.mark.usefixtures("spark")
def test_command_exports_a_pattern_to_iceberg_and_reports_the_failed_topic(broker, tmp_path, capsys):
    send(broker, "a.x", {"n": 1, "shop": "north"}, {"n": 2, "shop": "south"})
    send(broker, "a.y", {"n": 3})
    options = ["--topic-pattern", "a.*", "--format", "iceberg", "--flatten", "--partition-by", "shop"]

    code = main(["pipeline", "export", "--path", str(broker.data_dir), "--target", str(tmp_path), *options, "--json"])

    tables = json.loads(capsys.readouterr().out)["tables"]
    assert (code, [(each["rows"], each["code"]) for each in tables]) == (8, [(2, None), (0, "invalid-option")])
    table = Iceberg(tmp_path / "a.x")
    with duckdb.connect() as database:
        found = database.execute("SELECT n, shop FROM read_parquet(?) ORDER BY n", [table.data_files()])
        assert found.fetchall() == [(1, "north"), (2, "south")]
    assert numbers(table) == [1, 2]


@pytest.mark.parametrize(("pattern", "error"), [("pay*", NotFoundError), ("*", InvalidOptionError)])
def test_wildcard_in_place_of_a_regular_expression_is_rejected(broker, tmp_path, pattern, error):
    send(broker, "payments", {"n": 1})

    with pytest.raises(error) as raised:
        export_topics(None, pattern=pattern, target=tmp_path, bootstrap=broker.bootstrap_servers, follow=True)
    assert ".*" in raised.value.hint


@pytest.fixture(params=[TARGETS[0], TARGETS[2]])
def delta(request, tmp_path, monkeypatch):
    return new_kind(request, tmp_path, monkeypatch)


def test_following_upsert_deletes_keys_of_another_partitioner_next_to_an_optimize(spark, broker, delta):
    broker.create_topic("stock", partitions=3)
    keys = [b"%d" % number for number in range(6)]
    for number, key in enumerate(keys):
        send(broker, "stock", {"n": number}, key=key, partitioner="murmur2")
    for key in keys[1:]:
        send(broker, "stock", None, key=key)
    changes = iter([(b"new", {"n": 7}), (b"0", {"n": 8}), None])
    done = []

    def after_pass(line):
        words = line.split()
        if words[0] == "wave" and words[3] == f"{words[1]}:":
            delta.table().optimize.compact()
            delta.table().vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)
            if change := next(changes):
                send(broker, "stock", change[1], key=change[0])
            else:
                done.append(line)

    where = {"bootstrap": broker.bootstrap_servers, "target": delta.address, "bytes_per_commit": 1}
    following = {"follow": True, "interval_s": 0.1, "progress": after_pass, "is_stopping": lambda: bool(done)}
    export_delta(spark, **where, **following, schema="n INT", flatten=True, upsert=True, order_by_timestamp=True)

    assert numbers(delta) == [7, 8]


def test_upsert_fails_at_a_key_that_only_timestamps_order_unless_the_user_chooses_them(
    spark, broker, tmp_path, monkeypatch
):
    # As with Apache Kafka, no commit times are known. Ours would order records that arrive a millisecond apart.
    monkeypatch.setattr(driver, "CommitOrder", lambda options, _: CommitOrder(options, {}))
    broker.create_topic("stock", partitions=2)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for partition, time_ms in enumerate((2_000, 1_000)):
        producer.produce("stock", json.dumps({"n": partition}).encode(), b"a", partition, timestamp=time_ms)
    assert producer.flush(60) == 0
    arguments = {"bootstrap": broker.bootstrap_servers, "target": tmp_path, "flatten": True, "upsert": True}

    (table,) = export_topics(spark, pattern="stock", **arguments).tables
    assert (table.code, table.rows) == ("key-order-unknown", 0)

    assert export_topics(spark, pattern="stock", **arguments, order_by_timestamp=True).failed == 0
    assert numbers(Delta(tmp_path / "stock")) == [0]


@pytest.mark.parametrize(
    ("partitions", "event", "kept"), [(1, {"op": "t"}, None), (2, {"op": "t"}, [1]), (1, {"op": "d"}, [1])]
)
def test_upsert_applies_an_event_without_a_key_or_fails(spark, broker, tmp_path, *, partitions, event, kept):
    broker.create_topic("stock", partitions=partitions)
    send(broker, "stock", {"op": "c", "after": {"n": 1}}, key=b"1")
    send(broker, "stock", event)
    arguments = {"bootstrap": broker.bootstrap_servers, "target": tmp_path, "upsert": True, "unwrap": "debezium"}

    if kept:
        with pytest.raises(ChangeNotAppliedError):
            export_delta(spark, **arguments, flatten=True)
    report = export_delta(spark, **arguments, flatten=True, accept_loss=bool(kept))

    assert (numbers(Delta(tmp_path)), report.corrupt, report.offset_lag) == (kept or [], 0, 0)


def test_target_that_the_workers_do_not_share_gets_no_commit(spark, broker, tmp_path, monkeypatch):
    send(broker, "orders", {"n": 1})
    monkeypatch.chdir(tmp_path)  # The workers stay in the directory in which the session started.

    with pytest.raises(FilesMissingError) as raised:
        export_delta(spark, bootstrap=broker.bootstrap_servers, target="/proc/self/cwd/unshared")

    assert "s3://" in raised.value.hint
    assert DeltaTable(tmp_path / "unshared").version() == 0
