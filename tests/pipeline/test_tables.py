"""Spark SQL views of a log, and the profile of its partitions."""

import pytest
from confluent_kafka import Producer
from pyspark.errors import PySparkException

from exactlog.core.model.errors import NotFoundError, VersionUnknownError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline import explain, export_parquet, profile, register_tables
from exactlog.pipeline.jobs.partition_profile import COUNTS
from exactlog.testing import Broker
from tests.support.generated_logs import write_log
from tests.support.naive_reader import NaiveTable, whole_rows
from tests.support.transactions import BrokerWriter

pytestmark = pytest.mark.peer

PLACES = (TopicPartition("orders", 0), TopicPartition("orders", 1), TopicPartition("pay.ments", 0))
UP_TO_OPEN_TRANSACTIONS = {"waitForTransactions": "false"}


@pytest.fixture(scope="module")
def log(tmp_path_factory):
    root = tmp_path_factory.mktemp("log")
    write_log(root, seed=11, places=PLACES)
    return root


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("orders", partitions=2)
        yield running


def directory_of(log, place):
    return log / f"topic={place.topic}-part={place.partition}"


def naive_profile(directory, *, version=None):
    """Compute a partition's profile with the naive reader."""
    table = NaiveTable(directory)
    version = table.newest if version is None else version
    commit = table.commits[version]
    start, stable = commit["log_start_offset"], commit["last_stable_offset"]
    seen = table.rows(version=version, committed=False, control=True)
    markers = [row for row in seen if row["control"]]
    counts = dict.fromkeys(COUNTS, 0) | {"markers": len(markers)}
    for row in seen:
        if row["control"]:
            continue
        fate = "committed"
        if row["transactional"]:
            own = [each for each in markers if each["producer_id"] == row["producer_id"]]
            after = next((each for each in own if each["offset"] > row["offset"]), None)
            fate = "open" if after is None else "committed" if after["key"] == b"\x00\x00\x00\x01" else "aborted"
        counts[fate] += 1
        counts["waiting"] += fate == "committed" and row["offset"] >= stable
    return {
        "version": version,
        "log_start_offset": start,
        "last_stable_offset": stable,
        "end_offset": commit["end_offset"],
        "records": counts["committed"] + counts["aborted"] + counts["open"],
        **counts,
    }


def profiled(frame):
    """Return a profile's rows by partition, without the sizes, which are approximate."""
    found = {}
    for row in frame.collect():
        fields = row.asDict()
        assert fields.pop("bytes") >= 0
        found[TopicPartition(fields.pop("topic"), fields.pop("partition"))] = fields
    return found


# --- views ------------------------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_each_topic_is_a_view_with_all_its_partitions(spark, log):
    names = register_tables(spark, path=log, prefix="t1_", options=UP_TO_OPEN_TRANSACTIONS)

    assert names == {"orders": "t1_orders", "pay.ments": "t1_pay_ments"}
    for topic, name in names.items():
        rows = [row for row in whole_rows(log) if row["topic"] == topic]
        found = spark.sql(f"SELECT partition, offset FROM {name} ORDER BY partition, offset").collect()
        assert [tuple(row) for row in found] == [(row["partition"], row["offset"]) for row in rows]


def test_tables_can_be_joined_and_filtered(spark, log):
    register_tables(spark, path=log, prefix="t2_", options=UP_TO_OPEN_TRANSACTIONS)

    (row,) = spark.sql(
        "SELECT count(*) AS n FROM t2_orders o ANTI JOIN t2_pay_ments p ON o.offset = p.offset WHERE o.partition = 0"
    ).collect()
    rows = whole_rows(log)
    offsets = {place: {row["offset"] for row in rows if (row["topic"], row["partition"]) == place} for place in PLACES}
    assert row["n"] == len(offsets[PLACES[0]] - offsets[PLACES[2]])


@pytest.mark.parametrize("kind", ["path", "bootstrap"])
def test_view_is_a_snapshot_taken_at_registration(spark, broker, kind):
    where = {"path": broker.data_dir} if kind == "path" else {"bootstrap": broker.bootstrap_servers}
    writer = BrokerWriter(broker, "orders")
    writer.plain(b"a", b"b")
    writer.write(1, b"open")
    register_tables(spark, prefix=f"t3_{kind}_", **where)

    def counts():
        queries = ("", "WHERE partition = 0", "WHERE offset >= 0", "WHERE partition = 0 AND offset > 0")
        return [spark.sql(f"SELECT count(*) FROM t3_{kind}_orders {query}").first()[0] for query in queries]

    assert counts() == [2, 2, 2, 1]
    writer.commit(1)
    writer.plain(b"c")
    BrokerWriter(broker, "orders", partition=1).plain(b"d")
    assert counts() == [2, 2, 2, 1]

    register_tables(spark, prefix=f"t3_{kind}_", **where)
    assert counts() == [5, 4, 5, 3]


def test_view_as_of_a_time_omits_later_records(spark, broker):
    writer = BrokerWriter(broker, "orders")
    writer.plain(b"a")
    then = broker.clock.now_ms()
    broker.clock.advance_ms(60_000)
    writer.plain(b"b")

    register_tables(spark, path=broker.data_dir, prefix="t4_", options={"timestampAsOf": str(then)})
    assert [bytes(row[0]) for row in spark.sql("SELECT value FROM t4_orders").collect()] == [b"a"]


def test_view_as_of_a_time_passes_an_open_transaction_but_an_export_stops_there(spark, broker, tmp_path):
    producers = {name: Producer({**broker.client_config(), "transactional.id": name}) for name in ("slow", "quick")}
    for name, producer in producers.items():
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce("orders", name, partition=0)
        assert producer.flush(60) == 0
    producers["quick"].commit_transaction()
    then = broker.clock.now_ms()
    broker.clock.advance_ms(10)
    producers["slow"].commit_transaction()

    register_tables(spark, path=broker.data_dir, prefix="whole_", options={"timestampAsOf": str(then)})
    assert [bytes(row[0]) for row in spark.sql("SELECT value FROM whole_orders").collect()] == [b"quick"]
    assert export_parquet(spark, path=broker.data_dir, target=tmp_path / "out", timestamp_as_of=then).rows == 0
    assert export_parquet(spark, path=broker.data_dir, target=tmp_path / "out").rows == 2


def test_broker_topics_can_be_registered(spark, broker):
    BrokerWriter(broker, "orders").plain(b"a")

    assert register_tables(spark, bootstrap=broker.bootstrap_servers, prefix="t5_") == {"orders": "t5_orders"}
    assert spark.sql("SELECT count(*) FROM t5_orders").first()[0] == 1


def test_failed_registration_creates_no_view(spark, log, tmp_path):
    with pytest.raises(NotFoundError):
        register_tables(spark, path=tmp_path)
    with pytest.raises(NotFoundError, match=r"topic order\b"):
        register_tables(spark, path=log, topics=["order"], prefix="t6_")
    with pytest.raises(VersionUnknownError):
        register_tables(spark, path=log, options={"versionAsOf": "9999"}, prefix="t6_")
    assert [table.name for table in spark.catalog.listTables() if table.name.startswith("t6_")] == []


def test_unknown_column_is_explained(spark, log):
    register_tables(spark, path=log, prefix="t7_", options=UP_TO_OPEN_TRANSACTIONS)

    with pytest.raises(PySparkException) as raised:
        spark.sql("SELECT ofset FROM t7_orders")
    assert "`ofset` cannot be resolved. Did you mean one of the following?" in str(explain(raised.value))


# --- profiles ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", [11, 12, 13])
def test_profile_matches_the_naive_reader(spark, tmp_path, seed):
    write_log(tmp_path, seed=seed, places=PLACES)

    found = profiled(profile(spark, path=tmp_path))

    assert found == {place: naive_profile(directory_of(tmp_path, place)) for place in PLACES}
    assert any(fields["aborted"] and fields["open"] and fields["waiting"] for fields in found.values()) or seed != 11


def test_profile_as_of_a_version_matches_the_naive_reader(spark, log):
    directory = directory_of(log, PLACES[0])
    table = NaiveTable(directory)
    oldest = table.commits[table.newest]["log_start_offset"]
    for version in [each for each, commit in table.commits.items() if commit["log_start_offset"] >= oldest][::6]:
        found = profiled(profile(spark, path=directory, options={"versionAsOf": str(version)}))
        assert found == {PLACES[0]: naive_profile(directory, version=version)}


def test_profile_is_independent_of_task_size(spark, log):
    whole = profiled(profile(spark, path=log))
    assert profiled(profile(spark, path=log, options={"maxBytesPerPartition": "600"})) == whole


def test_broker_profile_equals_directory_profile_except_for_versions(spark, broker):
    writer = BrokerWriter(broker, "orders")
    writer.plain(b"a")
    writer.write(1, b"committed", b"too")
    writer.commit(1)
    writer.write(2, b"aborted")
    writer.abort(2)
    writer.write(3, b"open")
    writer.plain(b"waits")
    writer.write(4, b"waits too")
    writer.commit(4)
    writer.write(5, b"aborted behind it")
    writer.abort(5)

    found = profiled(profile(spark, bootstrap=broker.bootstrap_servers))
    by_path = profiled(profile(spark, path=broker.data_dir, topics=["orders"]))

    assert found == {place: fields | {"version": None} for place, fields in by_path.items()}
    first = found[TopicPartition("orders", 0)]
    assert {name: first[name] for name in ("records", *COUNTS)} == {
        "records": 8,
        "committed": 5,
        "waiting": 2,
        "aborted": 2,
        "open": 1,
        "markers": 4,
    }
    assert found[TopicPartition("orders", 1)]["records"] == 0


def test_empty_data_directory_has_an_empty_profile(spark, tmp_path):
    with Broker(data_dir=tmp_path / "empty"):
        pass
    assert profile(spark, path=tmp_path / "empty").count() == 0


@pytest.mark.parametrize("kind", ["path", "bootstrap"])
def test_open_transaction_blocks_only_the_view_of_its_topic(spark, broker, kind, caplog):
    where = {"path": broker.data_dir} if kind == "path" else {"bootstrap": broker.bootstrap_servers}
    broker.produce("free", {"id": 1})
    writer = BrokerWriter(broker, "orders")
    writer.plain(b'{"id": 1}')
    writer.write(1, b"open")
    writer.plain(b'{"id": 2, "note": "new"}')

    register_tables(spark, **where, prefix="t8_", value_schema="infer", options={"waitForTransactions": "0s"})

    assert spark.table("t8_free").count() == 1
    assert "view t8_orders waits" in caplog.text
    with pytest.raises(PySparkException) as raised:
        spark.table("t8_orders").count()
    assert explain(raised.value).code == "open-transaction"
    writer.abort(1)
    rows = spark.sql("SELECT id, _corrupt_record IS NOT NULL FROM t8_orders").collect()
    assert sorted(map(tuple, rows)) == [(1, False), (2, True)]
