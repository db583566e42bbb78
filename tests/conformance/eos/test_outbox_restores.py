"""A relay whose database or log was restored, replaced, moved or copied."""

import json
import subprocess
from contextlib import closing

import pytest

from exactlog.client import TopicPartition
from exactlog.eos import ConfigError, LogChangedError
from exactlog.eos.outbox import comparison, rejections
from exactlog.eos.outbox.lease import Lease
from exactlog.eos.runtime.producer import OutputProducer
from exactlog.testing import Broker
from tests.conformance.eos import outboxes
from tests.conformance.eos.outboxes import MARKS, Shop, on_postgres, on_sqlite, values
from tests.contract.positions.logs import ChangingLog
from tests.http.support import with_client
from tests.peers.postgresql import postgresql_programs
from tests.support.waiting import wait_until

url, shop, broker, start = outboxes.url, outboxes.shop, outboxes.broker, outboxes.start


@pytest.fixture
def copy_of(request, url):
    server = None if url.startswith("sqlite") else request.getfixturevalue("postgresql")
    return lambda shop: shop.copy(server)


def test_moved_database_continues_without_a_step(shop, broker, copy_of):
    shop.send("1")
    shop.drain(broker)
    shop.send("2")

    copy_of(shop).drain(broker)

    assert values(broker) == ["1", "2"]


@pytest.mark.parametrize("has_run", [False, True])
def test_restored_database_stops_and_then_sends_only_what_the_log_lacks(shop, broker, copy_of, has_run):
    if has_run:
        shop.drain(broker)
    shop.send("waiting")
    restored = copy_of(shop)
    shop.send("lost")
    shop.drain(broker)
    restored.send("new")  # it gets the number of the lost row

    with pytest.raises(LogChangedError, match="the database was restored"):
        restored.drain(broker)
    assert values(broker) == ["waiting", "lost"]
    restored.drain(broker, accept_loss=True)
    restored.drain(broker)

    assert values(broker) == ["waiting", "lost", "new"]


@on_sqlite
def test_database_that_lacks_a_row_of_the_only_later_mark_stops(shop, broker, start):
    relay = shop.relay(broker, takeover_s=3_600)
    running = start(relay)
    shop.send("1")
    wait_until(lambda: shop.outbox.backlog().rows == 0)
    restored = shop.copy()
    shop.send("lost")
    values(broker, count=2)
    relay.stop()
    running.result()
    restored.send("new")
    restored.execute("UPDATE exactlog_outbox_state SET value = json_set(value, '$.lease_ms', 0)")

    with pytest.raises(LogChangedError, match="restored, or is a copy"):
        restored.drain(broker)


@on_sqlite
def test_copy_stops_and_the_idle_real_relay_continues(shop, broker, start):
    real = shop.relay(broker, takeover_s=0.6)
    start(real)
    values(broker, MARKS, 1)
    copy = shop.copy()
    values(broker, MARKS, len(values(broker, MARKS)) + 2)
    copy.send("staging")

    with pytest.raises(LogChangedError, match="copy"):
        copy.drain(broker)

    shop.send("real")
    assert values(broker, count=1) == ["real"]


@on_sqlite
def test_other_database_with_the_same_name_stops(shop, broker, tmp_path):
    shop.drain(broker)
    other = Shop(f"sqlite:///{tmp_path}/other.db")
    other.outbox.create_tables()

    with pytest.raises(LogChangedError, match="another one"):
        other.drain(broker)


@on_sqlite
def test_log_that_is_restored_under_a_relay_stops_it_although_it_began_with_accept_loss(shop, start, tmp_path):
    with closing(ChangingLog(tmp_path / "log")) as log:
        shop.send("kept")
        shop.drain(log.broker)
        restore = log.back_up()
        running = start(shop.relay(log.broker, takeover_s=1), accept_loss=True)
        shop.send("lost")
        wait_until(lambda: shop.outbox.backlog().rows == 0)
        restore()
        shop.send("waiting")

        with pytest.raises(LogChangedError):
            running.result(60)
        assert values(log.broker) == ["kept"]
        shop.drain(log.broker, accept_loss=True)

        assert values(log.broker) == ["kept", "waiting"]


@on_sqlite
def test_mark_topic_that_is_recreated_under_a_relay_stops_it_before_it_publishes(shop, broker, start):
    running = start(shop.relay(broker, takeover_s=3_600))
    shop.send("1")
    wait_until(lambda: shop.outbox.backlog().rows == 0)
    with_client(broker.bootstrap_servers, lambda client: client.delete_topic(MARKS))
    broker.create_topic(MARKS)
    shop.send("2")

    with pytest.raises(LogChangedError):
        running.result(60)

    assert values(broker) == ["1"]


def use_further_offsets(monkeypatch):
    """Take an offset of the mark topic at the start of each transaction, as Redpanda does with a control batch."""
    begin = OutputProducer.begin
    monkeypatch.setattr(OutputProducer, "begin", lambda own: (begin(own), own.client.produce(MARKS, "", "other", 0)))


@on_sqlite
def test_broker_that_uses_further_offsets_gets_each_row_once(shop, broker, monkeypatch):
    use_further_offsets(monkeypatch)
    monkeypatch.setattr(rejections, "BATCH_ROWS_MAX", 1)
    for pair in ("12", "34"):
        shop.send(*pair)
        shop.drain(broker)

    assert values(broker) == list("1234")


@on_sqlite
@pytest.mark.parametrize("has_further_offsets", [False, True])
def test_running_relay_compares_again_after_a_foreign_mark(shop, broker, start, monkeypatch, has_further_offsets):
    if has_further_offsets:
        use_further_offsets(monkeypatch)
    running = start(shop.relay(broker, takeover_s=3_600))
    shop.send("1")
    wait_until(lambda: shop.outbox.backlog().rows == 0)
    values(broker, MARKS, 2)
    broker.produce(MARKS, {"format": 1, "token": "b", "previous": "a", "numbers": [9], "created_ms": [0]}, key="mark")
    shop.send("2")

    assert isinstance(running.exception(60), LogChangedError)
    assert values(broker) == ["1"]


@on_sqlite
def test_move_to_another_broker_needs_accept_loss_once(shop, broker):
    shop.send("1")
    shop.drain(broker)
    shop.send("2")
    with Broker() as other:
        with pytest.raises(LogChangedError):
            shop.drain(other)
        shop.drain(other, accept_loss=True)
        shop.drain(other)

        assert values(other) == ["2"]


@on_sqlite
def test_relay_continues_when_only_the_mark_after_its_own_is_left(shop, broker):
    shop.drain(broker)
    moved = shop.copy()
    shop.drain(broker)
    last = {TopicPartition(MARKS, 0): broker.records(MARKS)[-1].offset}
    outboxes.alter(broker, MARKS, {"cleanup.policy": "delete", "retention.ms": "-1"})
    with_client(broker.bootstrap_servers, lambda client: client.delete_records(last))
    moved.send("1")

    moved.drain(broker)

    assert values(broker) == ["1"]


@on_sqlite
@pytest.mark.parametrize("lookup_rows", [10_000, 7])
def test_repair_looks_up_the_rows_of_many_marks_together(shop, broker, monkeypatch, lookup_rows):
    monkeypatch.setattr(rejections, "BATCH_ROWS_MAX", 1)
    monkeypatch.setattr(comparison, "_LOOKUP_ROWS", lookup_rows)
    shop.send(*map(str, range(40)))
    restored = shop.copy()
    shop.drain(broker)
    restored.send("40")
    commits, transaction = [], Lease.transaction
    monkeypatch.setattr(Lease, "transaction", lambda own, **changes: commits.append(1) or transaction(own, **changes))

    restored.drain(broker, accept_loss=True)

    assert values(broker) == list(map(str, range(41)))
    assert len(commits) < 30


def test_outbox_with_emptied_tables_works_after_a_reset_of_the_broker(shop):
    with Broker() as broker:
        shop.send("first test", id=1)
        shop.drain(broker)
        broker.reset()
        with pytest.raises(LogChangedError) as caught:
            shop.drain(broker)
        assert "reset the broker" in caught.value.hint

        for table in ("exactlog_outbox", "exactlog_outbox_ids", "exactlog_outbox_state"):
            shop.execute(f"DELETE FROM {table}")
        shop.send("second test", id=1)
        shop.drain(broker)

        assert values(broker) == ["second test"]


@on_postgres
@pytest.mark.parametrize("skew_ms", [0, 3_600_000])
def test_data_only_dump_neither_reorders_nor_doubles_rows(shop, broker, postgresql, skew_ms):
    shop.drain(broker)
    shop.send("published")
    shop.execute(f"UPDATE exactlog_outbox SET created_ms = created_ms + {skew_ms}")
    source = shop.copy(postgresql)
    shop.drain(broker)
    [(state,)] = shop.execute("SELECT value FROM exactlog_outbox_state")
    before_last = broker.records(MARKS)[-2]  # the source is as after a crash between the two commits
    token = json.loads(before_last.value)["token"]
    stored = json.dumps(json.loads(state) | {"token": token, "offset": before_last.offset})
    source.execute(f"UPDATE exactlog_outbox_state SET value = '{stored}'")
    source.send("1", "2", "3")
    source.execute("UPDATE exactlog_outbox SET key = key WHERE value = '1'")  # moves it to the end of the file
    target, programs = Shop(postgresql.create_database()), postgresql_programs()
    target.outbox.create_tables()

    dump = subprocess.check_output([programs / "pg_dump", "--data-only", source.url])
    subprocess.run([programs / "psql", "-qv", "ON_ERROR_STOP=1", target.url], input=dump, check=True)
    target.send("4")
    target.drain(broker)

    assert values(broker) == ["published", "1", "2", "3", "4"]


@on_postgres
@pytest.mark.parametrize("later", [[], ["3", "4"]])
def test_sequence_behind_the_rows_stops_the_relay_until_its_statement_has_run(shop, broker, later):
    shop.execute("ALTER TABLE exactlog_outbox ALTER number RESTART WITH 100")
    shop.send("1", "2")
    shop.execute("UPDATE exactlog_outbox SET created_ms = created_ms - 1000")
    shop.execute("ALTER TABLE exactlog_outbox ALTER number RESTART")
    shop.send(*later)

    with pytest.raises(ConfigError, match="sequence") as caught:
        shop.drain(broker)
    shop.execute(caught.value.hint.partition("run: ")[2])
    shop.send("5")
    shop.drain(broker)

    assert values(broker) == ["1", "2", *later, "5"]


@on_postgres
def test_sequence_that_was_restarted_after_the_rows_is_accepted(shop, broker):
    shop.send("1")
    shop.execute("ALTER TABLE exactlog_outbox ALTER number RESTART WITH 3")

    shop.drain(broker)

    assert values(broker) == ["1"]
