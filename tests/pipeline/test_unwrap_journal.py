"""Spark's routes to the events of journals. The unit tests of `journal_events` cover which events those are."""

import json

import pytest

from exactlog.cli.main import main
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.journal import Journals
from exactlog.pipeline import copy_topics, register_tables
from exactlog.testing import Broker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

JOIN = "SELECT city, sum(cents) AS cents FROM accounts JOIN owners ON journal_id = name GROUP BY city"


@pytest.fixture(scope="module")
def broker():
    with Broker(registry=True) as running:
        address = running.bootstrap_servers
        running.create_topic("accounts", 2, {"retention.ms": -1})
        running.create_topic("unused")
        running.produce("owners", {"name": "ann", "city": "Oslo"})
        with Journals.open_sync(address) as first, Journals.open_sync(address) as second:
            for writer in (first, second) * 5:
                writer["accounts", "ann"].append([{"cents": 100}], headers={"trace": "7"})
            first["notes", "ann"].append(["text"])
            first["tickets", "ann"].append([{"event_id": "concert"}], event_ids=["sale-1"])
        assert len(running.records("accounts")) > 10
        yield running


def test_format_reads_each_event_once(spark, broker):
    rows = spark.read.format("exactlog").load(str(broker.data_dir), topics="accounts", unwrap="journal").collect()

    assert [(row.journal_id, row.seq_nr, row.cents) for row in rows] == [("ann", n, 100) for n in range(1, 11)]


def test_views_join_events_with_a_plain_topic_of_a_registry(spark, broker):
    where = {"bootstrap": broker.bootstrap_servers, "registry": broker.registry_url}
    register_tables(spark, **where, topics=["accounts", "owners", "notes"], unwrap="journal")

    assert spark.sql(JOIN).collect() == [("Oslo", 1_000)]
    assert spark.sql("SELECT journal_id, string(value) FROM notes").collect() == [("ann", "text")]
    assert "journal_id" not in spark.table("owners").columns


def test_view_reports_a_field_that_takes_the_name_of_a_journals_column(spark, broker, caplog):
    register_tables(spark, path=broker.data_dir, topics=["tickets"], unwrap="journal")

    assert spark.sql("SELECT event_id, _event_id FROM tickets").collect() == [("concert", "sale-1")]
    assert caplog.text.count("The journal's own column is _event_id") == 1


def test_view_of_an_empty_topic_has_the_columns_of_events(spark, broker):
    register_tables(spark, path=broker.data_dir, topics=["unused"], unwrap="journal")

    assert spark.sql("SELECT journal_id FROM unused").collect() == []


def test_sql_command_joins_events_with_a_plain_topic(spark, broker, capsys):
    assert main(["-b", broker.bootstrap_servers, "pipeline", "sql", JOIN, "--unwrap", "journal", "-o", "jsonl"]) == 0

    assert json.loads(capsys.readouterr().out) == {"city": "Oslo", "cents": 1_000}


def test_read_of_the_records_warns_once_for_all_tasks(spark, broker, caplog):
    rows = spark.read.format("exactlog").load(bootstrap=broker.bootstrap_servers, topics="accounts", minPartitions=2)

    assert rows.count() == len(broker.records("accounts"))
    wait_until(lambda: "holds event journals" in caplog.text)
    assert caplog.text.count("holds event journals") == 1


def test_dead_letters_of_actions_are_copied(spark, broker, tmp_path):
    action = broker.records("accounts")[0]
    headers = processor_letter_headers(
        action.headers, group_id="g", topic="accounts", partition=0, offset=0, message=""
    )
    broker.produce("failed", action.value, key=action.key, headers=headers)
    job = {"to": broker.bootstrap_servers, "txn_app_id": "copy", "checkpoint": tmp_path}

    copy_topics(spark, path=broker.data_dir, topics=["failed"], target_topic="kept", **job)

    assert [each.value for each in broker.records("kept", 1)] == [action.value]
