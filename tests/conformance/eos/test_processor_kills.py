"""Two processors share a large backlog while they are killed, stopped and replaced."""

import itertools
import signal
import subprocess
import sys
import uuid
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("kafka"), pytest.mark.slow, pytest.mark.timeout(900)]

ORDER_COUNT = 100_000
PARTITIONS = 6
WORKER = """
import sys, time
from exactlog.eos import Processor

address, group, name, follow, argument = sys.argv[1:]

def bill(order: dict, transaction):
    transaction.send(f"{group}-invoices", order)
    if follow and int(order["n"]) // 6 % 20 == 0:
        time.sleep(0.02)  # the backlog must outlast the kills

def bill_all(orders: list[dict], transaction):
    for order in orders:
        bill(order, transaction)

options = {"group": group, "topics": [group], "name": name or None, "batch_records_max": 20 if follow else 1000}
options[argument] = bill if argument == "handle" else bill_all
Processor({"bootstrap.servers": address}, **options).run(follow=bool(follow))
"""


@pytest.mark.parametrize("argument", ["handle", "handle_batch"])
def test_each_order_is_billed_once_through_kills_and_rebalances(bootstrap, judge, argument):
    group = judge.create_topic(f"orders-{uuid.uuid4().hex}", PARTITIONS)
    judge.create_topic(f"{group}-invoices", PARTITIONS)
    orders = [b'{"n":"%06d"}' % number for number in range(ORDER_COUNT)]
    judge.fill(group, orders, partitions=PARTITIONS)

    observer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, "isolation.level": "read_uncommitted"})

    def committed():
        try:
            offsets = observer.committed([TopicPartition(group, index) for index in range(PARTITIONS)], 60)
        except KafkaException as error:
            if "COORDINATOR" not in error.args[0].name():
                raise
            return 0  # Apache Kafka's coordinator is still starting
        return sum(max(each.offset, 0) for each in offsets)

    def wait_for_progress():
        goal = committed() + 3_000
        wait_until(lambda: committed() >= goal, timeout_s=120)

    with observer, ExitStack() as stack:

        def start(name, follow="yes"):
            process = stack.enter_context(
                subprocess.Popen([sys.executable, "-c", WORKER, bootstrap, group, name, follow, argument])
            )
            stack.callback(process.kill)
            return process

        workers = {name: start(name) for name in ("named", "")}
        for number, name in itertools.product([signal.SIGKILL, signal.SIGTERM, signal.SIGKILL], list(workers)):
            wait_for_progress()
            assert workers[name].poll() is None
            workers[name].send_signal(number)
            workers[name].wait(60)
            workers[name] = start(name)
        assert committed() < ORDER_COUNT
        for worker in workers.values():
            worker.kill()

        assert [worker.wait(300) for worker in [start(name, follow="") for name in workers]] == [0, 0]

    assert judge.values(f"{group}-invoices", partitions=PARTITIONS) == orders
