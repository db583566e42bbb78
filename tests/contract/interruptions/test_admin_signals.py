"""A time limit that strikes a processor's admin client ends the run with its own exception, and fails no record."""

import sqlite3
from contextlib import closing

import pytest

from exactlog.eos import Processor
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.testing import Broker


@pytest.mark.parametrize("is_masked", [False, True], ids=["in_python", "in_the_c_library"])
def test_time_limit_in_the_lookup_of_an_output_topic_reaches_the_caller(tmp_path, monkeypatch, is_masked):
    limit = TimeoutError()
    pending = [limit]
    look_up = TopicAdmin.output_partition_count

    def interrupted(admin, topic, **options):
        if topic != "invoices" or not pending:
            return look_up(admin, topic, **options)
        if is_masked:
            raise SystemError("returned a result with an exception set") from pending.pop()
        raise pending.pop()

    def bill(order, transaction):
        transaction.db.execute("INSERT INTO billed VALUES (?)", [order.value()])
        transaction.send("invoices", order.value())

    monkeypatch.setattr(TopicAdmin, "output_partition_count", interrupted)
    with Broker() as broker, closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.execute("CREATE TABLE billed (item)")
        broker.produce("orders", "tea")
        options = {"database": f"sqlite:///{tmp_path}/shop.db", "retries": 0, "dead_letter_topic": "failed"}
        processor = Processor(broker.bootstrap_servers, group="billing", topics=["orders"], handle=bill, **options)

        with pytest.raises(TimeoutError) as raised:
            processor.run(follow=False)
        processor.run(follow=False)

        assert raised.value is limit
        assert broker.records("failed") == []
        assert [invoice.value for invoice in broker.records("invoices")] == [b"tea"]
        assert db.execute("SELECT item FROM billed").fetchall() == [(b"tea",)]
