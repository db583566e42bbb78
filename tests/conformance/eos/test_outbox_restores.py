"""A relay whose database or log was restored, replaced, moved or copied."""

from contextlib import closing

import pytest

from exactlog.client import TopicPartition
from exactlog.eos import LogChangedError
from exactlog.testing import Broker
from tests.conformance.eos import outboxes
from tests.conformance.eos.outboxes import MARKS, Shop, on_sqlite, values
from tests.contract.positions.logs import ChangingLog
from tests.http.support import with_client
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


@on_sqlite
def test_running_relay_compares_again_if_its_mark_gets_an_unexpected_offset(shop, broker, start):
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
