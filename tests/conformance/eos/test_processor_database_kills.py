"""Three processors share a PostgreSQL database through kills, a freeze and a crash of the database."""

import signal
import subprocess
import sys
import uuid
from contextlib import ExitStack

import pytest

from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("kafka"), pytest.mark.peer, pytest.mark.timeout(1800)]

ORDER_COUNT = 100_000
CUSTOMERS = 101  # each has orders in every partition
PARTITIONS = 6
WORKER = """
import sys
from exactlog.eos import Processor

address, database, group, name, argument = sys.argv[1:]

def bill(order, transaction):
    number = int(order.value())
    read = "WITH new AS (INSERT INTO billed VALUES (%s)) SELECT cents FROM totals WHERE customer = %s"
    (cents,) = transaction.db.execute(read, [number, number % 101]).fetchone()
    transaction.db.execute("UPDATE totals SET cents = %s WHERE customer = %s", [cents + number, number % 101])
    transaction.send(f"{group}-invoices", order.value())

def bill_all(orders, transaction):
    with transaction.db.cursor().copy("COPY billed FROM STDIN") as rows:
        for order in orders:
            rows.write_row([int(order.value())])
            transaction.send(f"{group}-invoices", order.value())
    totals = dict(transaction.db.execute("SELECT customer, cents FROM totals"))
    for order in orders:
        totals[int(order.value()) % 101] += int(order.value())
    update = "UPDATE totals SET cents = %s WHERE customer = %s"
    transaction.db.cursor().executemany(update, [(cents, customer) for customer, cents in totals.items()])
    transaction.db.execute("SELECT pg_sleep(%s)", [len(orders) / 2_000])  # the backlog must outlast the kills

options = {"group": group, "topics": [group], "name": name or None, "database": database}
options[argument] = bill if argument == "handle" else bill_all
Processor({"bootstrap.servers": address}, **options).run(follow=False)
"""


@pytest.mark.parametrize("argument", ["handle", "handle_batch"])
def test_each_order_has_one_row_and_one_invoice_and_shared_totals_are_right(bootstrap, judge, postgresql, argument):
    group = judge.create_topic(f"orders-{uuid.uuid4().hex}", PARTITIONS)
    judge.create_topic(f"{group}-invoices", PARTITIONS)
    orders = [b"%06d" % number for number in range(ORDER_COUNT)]
    judge.fill(group, orders, partitions=PARTITIONS)
    url = postgresql.create_database()
    postgresql.execute("CREATE TABLE billed (id int); CREATE TABLE totals (customer int UNIQUE, cents int)", url=url)
    postgresql.execute("INSERT INTO totals SELECT generate_series(0, %s - 1), 0", [CUSTOMERS], url=url)

    def row_count():
        return postgresql.execute("SELECT count(*), pg_sleep(0.5) FROM billed", url=url)[0][0]

    def wait_for_rows(count):
        for step in [*range(row_count(), count, 3_000), count]:
            wait_until(lambda step=step: row_count() >= step, timeout_s=180)

    with ExitStack() as stack:

        def start(name):
            command = [sys.executable, "-c", WORKER, bootstrap, url, group, name, argument]
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            return process

        workers = {name: start(name) for name in ("a", "b", "")}
        for name in ("a", "b", "a", ""):
            wait_for_rows(row_count() + 3_000)
            assert workers[name].poll() is None
            workers[name].kill()
            workers[name] = start(name)
        wait_for_rows(row_count() + 3_000)
        postgresql.stop()
        postgresql.start()
        wait_for_rows(row_count() + 3_000)
        workers["b"].send_signal(signal.SIGSTOP)
        assert row_count() < ORDER_COUNT * 0.9
        wait_for_rows(ORDER_COUNT - 2_000)  # the others have taken its partitions
        workers["b"].send_signal(signal.SIGCONT)

        assert [worker.wait(300) for worker in workers.values()] == [0, 0, 0]

    assert postgresql.execute("SELECT count(*), count(DISTINCT id) FROM billed", url=url) == [(ORDER_COUNT,) * 2]
    totals = {each: sum(range(each, ORDER_COUNT, CUSTOMERS)) for each in range(CUSTOMERS)}
    assert dict(postgresql.execute("SELECT customer, cents FROM totals", url=url)) == totals
    assert judge.values(f"{group}-invoices", partitions=PARTITIONS) == orders
