"""The offsets of idle consumer groups, and the reports of expired offsets and deleted input."""

import json
from contextlib import closing

import pytest

from exactlog.cli.main import main
from exactlog.client import TopicPartition
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.testing import Broker
from tests.contract.positions.logs import ChangingLog
from tests.http.support import Http, commit_offset, commit_offset_in_transaction, transact, with_client
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import wait_until

DAY_MS = 86_400_000
ORDERS = TopicPartition("orders", 0)


@pytest.fixture
def broker():
    """A broker whose topic has three records and a marker."""
    with Broker(http=True, config=KAFKA_EXPIRY) as running:
        running.create_topic("orders")
        transact(running, "shop", "orders", "a", "b", "c", end="commit")
        yield running


@pytest.fixture
def run(broker, capsys):
    def run_main(*arguments):
        main(["-b", broker.bootstrap_servers, *arguments])
        return capsys.readouterr()

    return run_main


def group_ids(broker):
    return [each.group_id for each in with_client(broker.bootstrap_servers, lambda client: client.list_groups())]


def trim(broker, offset):
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({ORDERS: offset}))


def recent_losses(broker):
    return broker.metrics()["exactlog_groups_with_recent_loss"]


def logged_losses(caplog):
    return [each.args for each in caplog.records if each.name.endswith("group_losses")]


def rewrite_coordinator_log(broker):
    """Commit large offsets until the records before a rewrite are deleted."""
    broker.create_topic("filler", 50)
    offsets = {TopicPartition("filler", index): 0 for index in range(50)}
    log = TopicPartition(CONSUMER_OFFSETS, 0)

    async def fill(client):
        for _ in range(5):
            await client.commit_offsets("f" * 10_000, offsets)
        return (await client.describe_histories([log]))[log].start_offset

    while not with_client(broker.bootstrap_servers, fill):
        broker.clock.advance_ms(60_000)


@pytest.mark.slow
@pytest.mark.quick
def test_transactional_offset_outlives_a_reset_a_rewrite_and_a_restore_but_not_its_topic(tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        log.create(["orders"])
        commit_offset_in_transaction(log.broker, "billing", "orders", 2)
        commit_offset(log.broker, "billing", "orders", 1)
        rewrite_coordinator_log(log.broker)
        restore = log.back_up()
        restore()
        assert len(group_ids(log.broker)) == 2

        log.broker.clock.advance_ms(400 * DAY_MS)
        assert group_ids(log.broker) == ["billing"]
        assert log.run(lambda client: client.list_committed_offsets("billing"))[ORDERS].offset == 1

        log.recreate(["orders"])
        log.broker.clock.advance_ms(DAY_MS)
        assert group_ids(log.broker) == []


def test_plain_group_keeps_its_offset_by_default_and_doctor_lists_it(tmp_path, capsys):
    with Broker() as broker:
        broker.produce("orders", "a")
        broker.produce("orders", "b")
        commit_offset(broker, "monthly", "orders", 1)
        broker.clock.advance_ms(400 * DAY_MS)
        broker.restart()

        main(["-b", broker.bootstrap_servers, "doctor", "--data-dir", str(tmp_path), "--json"])
        assert "monthly (400 days)" in capsys.readouterr().out
        broker.clock.advance_ms(DAY_MS)
        assert main(["-b", broker.bootstrap_servers, "consume", "orders", "-g", "monthly", "-o", "raw"]) == 0
        assert capsys.readouterr().out == "b\n"


def test_expired_group_is_logged_once(broker, caplog):
    commit_offset(broker, "plain", "orders", 3)
    commit_offset_in_transaction(broker, "billing", "orders", 3)

    for _ in range(2):
        broker.clock.advance_ms(8 * DAY_MS)

    assert [each.args for each in caplog.records if "have expired" in each.msg] == [("plain", "orders")]


def test_doctor_lists_only_kept_groups_that_have_long_been_idle(broker, run, tmp_path):
    for group in ("retired", "weekly", "exactlog-sink-a"):
        commit_offset_in_transaction(broker, group, "orders", 3)
    broker.clock.advance_ms(32 * DAY_MS)
    commit_offset_in_transaction(broker, "weekly", "orders", 3)
    broker.clock.advance_ms(8 * DAY_MS)

    rows = json.loads(run("doctor", "--data-dir", str(tmp_path), "--json").out)

    found = [(row["verdict"], row["message"]) for row in rows if row["check"] == "idle groups"]
    assert found == [("warn", "no member and no commit in retired (40 days)")]


def test_group_of_a_dead_stream_outlives_its_input_and_is_listed_as_idle(broker, run, tmp_path):
    group = "exactlog-reader-sales"
    commit_offset(broker, group, "orders", 1)
    broker.clock.advance_ms(8 * DAY_MS)
    trim(broker, 4)
    wait_until(lambda: recent_losses(broker) == 1)

    page = Http(broker.http_url).get(f"/group?id={group}").body.decode()
    for text in (page, run("group", "describe", group, "-o", "table").err):
        assert "does not move the reader" in text
        assert "failOnDataLoss=false" in text

    broker.clock.advance_ms(32 * DAY_MS)
    assert f"{group} (40 days)" in run("doctor", "--data-dir", str(tmp_path), "--json").out


@pytest.mark.parametrize(("group", "offset", "lost"), [("a", 1, 2), ("a", 3, None), ("exactlog-sink-a", 1, None)])
def test_command_api_and_console_show_the_same_loss(broker, run, group, offset, lost):
    http = Http(broker.http_url)
    commit_offset(broker, group, "orders", offset)
    trim(broker, 4)

    described = json.loads(run("group", "describe", group, "--json").out)

    assert described.get("lost_offsets") == described["offsets"][0].get("lost_offsets") == lost
    assert http.get(f"groups/{group}").json["offsets"][0].get("lost_offsets") == lost
    assert (b"records lost" in http.get("/groups").body) is bool(lost)
    assert (b"Lost offsets: 2." in http.get(f"/group?id={group}").body) is bool(lost)


def test_doctor_names_the_groups_with_a_loss(broker, run, tmp_path):
    for group, offset in {"slow": 1, "done": 3, "exactlog-sink-a": 1}.items():
        commit_offset(broker, group, "orders", offset)
    trim(broker, 4)

    rows = json.loads(run("doctor", "--data-dir", str(tmp_path), "--json").out)

    assert [row["message"] for row in rows if row["check"] == "lost records"] == ["unread records of slow were deleted"]


def test_reset_that_accepts_a_loss_warns_of_the_partitions_that_it_rewinds(broker, run):
    broker.produce("refunds", "a")
    for topic in ("orders", "refunds"):
        commit_offset(broker, "billing", topic, 1)
    trim(broker, 2)

    assert (
        "refunds:0 lost nothing" in run("group", "reset-offsets", "billing", "orders", "refunds", "--to", "start").err
    )


def test_command_that_describe_prints_accepts_the_loss(broker, run):
    commit_offset(broker, "billing", "orders", 1)
    trim(broker, 2)
    printed = run("group", "describe", "billing", "-o", "table")
    assert "UNREAD  LOST OFFSETS" in printed.out

    run(*printed.err.partition("run: exactlog ")[2].split())

    assert "LOST" not in run("group", "describe", "billing", "-o", "table").out


def test_loss_counts_for_an_hour_although_the_consumer_moves_on(broker, caplog):
    for group, offset in {"slow": 1, "done": 3, "exactlog-sink-a": 1}.items():
        commit_offset(broker, group, "orders", offset)
    broker.restart()  # No client has made the coordinator load.

    trim(broker, 4)

    assert wait_until(lambda: logged_losses(caplog)) == [("slow", "offsets 1 to 2 of orders-0")]
    commit_offset(broker, "slow", "orders", 4)
    assert recent_losses(broker) == 1
    broker.clock.advance_ms(3_600_000)
    assert recent_losses(broker) == 0


def test_retention_logs_only_the_first_loss_of_a_retired_group_and_raises_no_alert(broker, caplog):
    broker.create_topic("refunds")
    for group in ("retired", "moved-on"):
        commit_offset_in_transaction(broker, group, "orders", 1)
    commit_offset_in_transaction(broker, "retired-when-done", "orders", 3)
    broker.clock.advance_ms(8 * DAY_MS)
    assert wait_until(lambda: recent_losses(broker)) == 2
    broker.clock.advance_ms(30 * DAY_MS)
    caplog.clear()

    commit_offset_in_transaction(broker, "moved-on", "refunds", 0)
    commit_offset_in_transaction(broker, "new", "orders", 4)
    broker.produce("orders", "d")
    broker.clock.advance_ms(8 * DAY_MS)

    assert [group for group, _ in wait_until(lambda: logged_losses(caplog))] == ["retired-when-done", "new"]
    assert recent_losses(broker) == 1
