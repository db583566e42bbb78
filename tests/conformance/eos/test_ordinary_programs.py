"""Programs that are correct as they stand run with the default settings."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypedDict

import pytest
from sqlalchemy import create_engine, event

from exactlog.eos import Outbox
from exactlog.journal import Journals
from exactlog.journal.encoding.state_shape import shape_of
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, copy, invoices, processor
from tests.support.waiting import TIMEOUT_S

if TYPE_CHECKING:
    from decimal import Decimal

    from confluent_kafka import Message

broker = processors.broker

UNGUARDED = """
import multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
from exactlog.eos import Outbox, Processor
from exactlog.journal import Journals

def bill(order, transaction):
    transaction.send("invoices", order.value())

def work(follow):
    Processor(sys.argv[1], group="billing", topics=["orders"], handle=bill).run(follow=follow)

if __name__ == "__main__":
    with ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[2])) as pool:
        pool.submit(work, False).result()
else:  # each of these would run forever
    work(True)
    Outbox("sqlite:///shop.db", name="shop").relay(sys.argv[1]).run()
    with Journals.open_sync("memory:") as journals:
        journals.projection("view", "accounts", bill, database="sqlite:///shop.db").run()
"""


def test_processor_outbox_and_client_put_a_key_in_one_partition(broker, tmp_path):
    keys = [f"customer-{number}" for number in range(12)]
    broker.create_topic("statuses", 4)
    outbox = Outbox(f"sqlite:///{tmp_path}/shop.db", name="shop")
    outbox.create_tables()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
        for key in keys:
            outbox.send(db, "statuses", "placed", key=key)
            broker.produce("statuses", "seen", key=key)

    outbox.relay(broker.bootstrap_servers).run(follow=False)
    processor(broker, lambda _, txn: [txn.send("statuses", "paid", key=key) for key in keys]).run(follow=False)

    statuses = broker.records("statuses")
    assert len(statuses) == 7 * len(keys)
    assert len({(each.key, each.partition) for each in statuses}) == len(keys)


def test_annotations_may_name_types_that_only_a_type_checker_imports(broker, tmp_path):
    def bill(order: Message, transaction):
        seen.append(order)

    seen = []
    processor(broker, bill).run(follow=False)
    with Journals.open_sync("memory:") as journals:
        journals["accounts", "ann"].append([1])
        journals.projection("view", "accounts", bill, database=f"sqlite:///{tmp_path}/view.db").run(follow=False)

    assert len(seen) == len(ORDERS) + 1


@pytest.mark.parametrize("base", [object, TypedDict])
def test_state_field_of_a_type_for_type_checkers_has_the_shape_of_its_quoted_name(base):
    class Plain(base):
        total: Decimal
        items: list[Decimal]

    class Quoted:
        total: "Decimal"
        items: list["Decimal"]

    class Renamed(base):
        cents: Decimal
        items: list[Decimal]

    plain, renamed = (shape_of(dataclass(each) if base is object else each) for each in (Plain, Renamed))
    assert plain == shape_of(dataclass(Quoted)) != renamed


@pytest.mark.slow
@pytest.mark.parametrize("method", ["forkserver", "spawn"])
def test_pool_imports_the_main_file_without_starting_workers_and_its_child_may_run_one(broker, tmp_path, method):
    (tmp_path / "service.py").write_text(UNGUARDED)

    command = [sys.executable, "service.py", broker.bootstrap_servers, method]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=TIMEOUT_S)

    assert invoices(broker) == ORDERS


def test_occasional_read_through_the_engine_leaves_the_commits_shared(broker, tmp_path):
    def bill(order, transaction):
        if order.offset() % 200 == 0:
            with engine.connect() as other:
                other.exec_driver_sql("SELECT count(*) FROM sqlite_master")
        copy(order, transaction)

    engine, statements = create_engine(f"sqlite:///{tmp_path}/shop.db"), []
    event.listen(engine, "connect", lambda connection, _: connection.set_trace_callback(statements.append))
    for _ in range(395):
        broker.produce("orders", "tea")

    processor(broker, bill, database=engine).run(follow=False)
    engine.dispose()

    assert len(invoices(broker)) == 400
    assert 0 < statements.count("COMMIT") < 200
