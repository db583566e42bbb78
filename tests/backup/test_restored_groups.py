"""After `backup restore --topic`, the topic's readers and writers do not repeat their work."""

import sqlite3
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from exactlog.cli.main import main
from exactlog.core.model import ids
from exactlog.eos import Processor
from exactlog.errors import LogChangedError
from tests.backup.support import back_up_now, backed_up_broker, delete_topic, producer_of
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import ABORT
from tests.support.waiting import TIMEOUT_S, wait_until
from tests.support.wrong_clock import with_client

MARK = "exactlog.processor/\0"

RESENT = 'exactlog.redrive/2 {"skipped":{},"resent":[%s]}'


@pytest.fixture
def broker(tmp_path):
    """The committed records `a` and `b` have the offsets 2 and 4, and get 0 and 1 in a restore."""
    with backed_up_broker(tmp_path / "data", tmp_path / "backup") as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic("orders")
            producer = producer_of(raw, "shop")
            producer.produce((topic, 0, b"aborted"))
            producer.end(ABORT)
            for value in (b"a", b"b"):
                producer.produce((topic, 0, value))
                producer.end()
        yield broker


def run(broker, *words):
    return main([*map(str, words), "-b", broker.bootstrap_servers])


def delete_and_restore(broker, folder):
    back_up_now(broker.bootstrap_servers)
    with RawClient(broker.port) as raw:
        delete_topic(raw, "orders")
    return run(broker, "backup", "restore", folder / "backup", "--topic", "orders")


def billing(broker, handle, **options):
    return Processor(broker.client_config(), group="billing", topics=["orders"], handle=handle, **options)


def consumer(broker, group):
    return closing(Consumer(broker.client_config() | {"group.id": group, "enable.auto.commit": False}))


def test_processor_handles_each_record_once(broker, tmp_path):
    handled = []
    processor = billing(broker, lambda order, _: handled.append(order.value()))
    processor.run(follow=False)
    broker.produce("orders", "c")

    assert delete_and_restore(broker, tmp_path) == 0
    processor.run(follow=False)

    assert handled == [b"a", b"b", b"c"]


@pytest.mark.parametrize("was_reset", [False, True])
def test_consume_takes_no_records_from_a_restored_processor(broker, tmp_path, was_reset):
    handled = []
    processor = billing(broker, lambda order, _: handled.append(order.value()))
    processor.run(follow=False)
    if was_reset:
        assert run(broker, "group", "reset-offsets", "billing", "orders", "--to", "end") == 0
    broker.produce("orders", "c")
    assert delete_and_restore(broker, tmp_path) == 0

    assert run(broker, "consume", "orders", "-g", "billing") == 0
    processor.run(follow=False)

    assert handled == [b"a", b"b", b"c"]


@pytest.mark.parametrize("is_running", [False, True])
def test_mark_from_a_reset_is_restored_and_does_not_stop_the_restore(broker, tmp_path, is_running):
    offsets = {ids.TopicPartition("orders", 0): 4}
    with_client(broker, lambda client: client.commit_offsets("billing", offsets, metadata=MARK))
    broker.create_topic("other")
    with consumer(broker, "billing") as member:
        if is_running:
            member.subscribe(["other"])
            wait_until(lambda: member.poll(0.05) or member.assignment())

        assert delete_and_restore(broker, tmp_path) == 0

    committed = with_client(broker, lambda client: client.list_committed_offsets("billing"))
    assert [(each.offset, each.metadata) for each in committed.values()] == ([] if is_running else [(1, MARK)])


def test_corrupt_schemas_do_not_prevent_the_restore(broker, tmp_path, capsys):
    broker.create_topic("_schemas", config={"cleanup.policy": "delete"})
    broker.produce("_schemas", "precious")
    back_up_now(broker.bootstrap_servers)
    for path in (tmp_path / "backup" / "data").iterdir():
        path.write_bytes(path.read_bytes().replace(b"precious", b"tampered"))

    assert delete_and_restore(broker, tmp_path) == 0

    assert [record.value for record in broker.records("orders")] == [b"a", b"b"]
    assert "cannot read the backup's schemas" in capsys.readouterr().err


def test_database_has_each_row_once_after_the_hint_is_followed(broker, tmp_path):
    def insert(order, transaction):
        transaction.db.execute("INSERT INTO bills VALUES (?)", [order.value()])

    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.execute("CREATE TABLE bills (item)")
        processor = billing(broker, insert, database=f"sqlite:///{tmp_path}/shop.db")
        processor.run(follow=False)
        broker.produce("orders", "c")
        assert delete_and_restore(broker, tmp_path) == 0

        with pytest.raises(LogChangedError, match="offset 2, in a restored or new topic"):
            processor.run(follow=False)
        processor.run(follow=False, accept_loss=True)

        assert database.execute("SELECT * FROM bills").fetchall() == [(b"a",), (b"b",), (b"c",)]


def test_consumer_continues_at_the_same_record(broker, tmp_path):
    with consumer(broker, "readers") as reader:
        reader.commit(offsets=[TopicPartition("orders", 0, 4)], asynchronous=False)

    assert delete_and_restore(broker, tmp_path) == 0

    with consumer(broker, "readers") as reader:
        reader.assign([TopicPartition("orders", 0)])
        assert reader.poll(TIMEOUT_S).value() == b"b"


def test_loaded_file_stays_loaded(broker, tmp_path):
    file = tmp_path / "orders.csv"
    file.write_text("item\ntea\n")
    assert run(broker, "pipeline", "load", file, "orders") == 0

    assert delete_and_restore(broker, tmp_path) == 0
    assert run(broker, "pipeline", "load", file, "orders") == 0

    assert [record.value for record in broker.records("orders")] == [b"a", b"b", b'{"item":"tea"}']


@pytest.mark.parametrize(
    ("group", "before", "after"),
    [
        ("readers", (4, "own"), (1, "")),
        ("billing", (4, "exactlog.processor/1 352441c2 4 db\0"), (1, MARK)),
        ("exactlog-sink-nightly", (20260106, '{"query":null}'), (20260106, '{"query":null}')),
        ("jobs.exactlog-redrive", (6, 'exactlog.redrive/1 {"t":{"0":4}}'), (2, 'exactlog.redrive/1 {"t":{"0":1}}')),
        # Offset 0 is not restored, so its mark must not fall on `a`.
        ("jobs.exactlog-redrive", (0, RESENT % "0,4"), (0, RESENT % "1")),
    ],
)
def test_positions_are_renumbered_and_batch_numbers_are_kept(broker, tmp_path, group, before, after):
    async def commit(client):
        async with client.transactional_producer("owner") as producer, producer.transaction():
            await producer.send_offsets(group, {ids.TopicPartition("orders", 0): before[0]}, metadata=before[1])

    with_client(broker, commit)

    assert delete_and_restore(broker, tmp_path) == 0

    (committed,) = with_client(broker, lambda client: client.list_committed_offsets(group, is_stable=True)).values()
    assert (committed.offset, committed.metadata) == after


@pytest.mark.parametrize("is_exact", [True, False])
def test_running_group_stops_the_restore_if_it_uses_transactions_and_otherwise_gets_a_warning(
    broker, tmp_path, capfd, is_exact
):
    if is_exact:
        billing(broker, lambda *_: None).run(follow=False)
    broker.create_topic("other")
    with consumer(broker, "billing") as member:
        member.commit(offsets=[TopicPartition("orders", 0, 6)], asynchronous=False)
        member.subscribe(["other"])
        wait_until(lambda: member.poll(0.05) or member.assignment())

        assert delete_and_restore(broker, tmp_path) == (4 if is_exact else 0)

        assert ("orders" in member.list_topics().topics) != is_exact
    assert ("again: billing" if is_exact else "billing (orders-0 at 2) were not restored") in capfd.readouterr().err
