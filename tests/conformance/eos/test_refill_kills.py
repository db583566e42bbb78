"""Three processors refill a restored PostgreSQL database, and are killed meanwhile."""

import subprocess
import sys
import uuid
from contextlib import ExitStack
from functools import partial

import pytest

from tests.conformance.eos.test_refill import redrive
from tests.http.support import with_client
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("kafka"), pytest.mark.peer, pytest.mark.timeout(900)]

PARTITIONS = 6
ORDERS = [b"%06d" % number for number in range(3_000)]
WORKER = """
import sys, time
from exactlog.eos import Processor

address, database, group, name, mode = sys.argv[1:]

def bill(order, transaction):
    number = int(order.value())
    transaction.db.execute("INSERT INTO billed (id) VALUES (%s)", [number])
    transaction.send(f"{group}-invoices", order.value())
    assert mode != "broken" or number % 97
    if mode == "hanging" and number == 1_500:
        open("hanging", "w").close()
        time.sleep(600)

options = {"group": group, "topics": [group], "name": name, "database": database, "batch_records_max": 50}
options |= {"dead_letter_topic": f"{group}-failed", "retries": 0}
billing = Processor({"bootstrap.servers": address}, handle=bill, **options)
billing.run(follow=False, refill=mode in {"hanging", "refill"})
"""


def test_each_order_has_one_row_and_one_invoice_after_a_restore(bootstrap, judge, postgresql, tmp_path):
    group = judge.create_topic(f"orders-{uuid.uuid4().hex}", PARTITIONS)
    judge.create_topic(f"{group}-invoices", PARTITIONS)
    judge.create_topic(f"{group}-failed", 2, **{"retention.ms": "-1"})
    name = f"shop_{uuid.uuid4().hex}"
    lost, restored = postgresql.create_database(name), postgresql.url(f"{name}_backup")
    postgresql.execute("CREATE TABLE billed (id int, turn serial)", url=lost)
    place = partial(judge.fill, group, partitions=PARTITIONS)
    resend = partial(with_client, bootstrap, partial(redrive, group=group, topic=f"{group}-failed"))

    def rows():
        return [number for (number,) in postgresql.execute("SELECT id FROM billed ORDER BY turn", url=restored)]

    def run(url, mode):
        with ExitStack() as stack:
            workers = []
            for worker in "abc":
                command = [sys.executable, "-c", WORKER, bootstrap, url, group, worker, mode]
                workers.append(stack.enter_context(subprocess.Popen(command, cwd=tmp_path)))
                stack.callback(workers[-1].kill)
            if mode == "hanging":
                return wait_until((tmp_path / "hanging").exists, timeout_s=180)
            return [worker.wait(180) for worker in workers]

    place(ORDERS[:600])
    assert run(lost, "broken") == [0, 0, 0]
    postgresql.execute(f"CREATE DATABASE {name}_backup TEMPLATE {name}")
    place(ORDERS[600:1_800])
    assert run(lost, "broken") == [0, 0, 0]
    resend()
    assert run(lost, "fixed") == [0, 0, 0]
    place(ORDERS[1_800:2_400])
    assert run(lost, "broken") == [0, 0, 0]
    offsets = judge.committed(group, group, partitions=PARTITIONS)
    place(ORDERS[2_400:])

    run(restored, "hanging")
    assert 600 < len(rows()) < 2_400
    assert run(restored, "fixed") == [1, 1, 1]
    assert judge.committed(group, group, partitions=PARTITIONS) == offsets
    resend()
    assert run(restored, "refill") == [0, 0, 0]

    assert sorted(rows()) == list(map(int, ORDERS))
    assert judge.values(f"{group}-invoices", partitions=PARTITIONS) == ORDERS
    is_new = [number >= 2_400 for number in rows() if number % 97]
    assert is_new == sorted(is_new)
