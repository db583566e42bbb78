"""Typed handlers on Apache Kafka, behind a proxy that loses responses while workers join and leave."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from uuid import uuid4

import pytest

from exactlog.core.protocol.api_keys import ApiKey
from exactlog.eos import Processor
from tests.conformance.eos import test_processor_runs
from tests.conformance.eos.client_adapters import Judge
from tests.conformance.eos.test_processor_runs import COUNT, PARTITIONS, bill, fill, invoices_of
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.simulation.order.run import PROTOCOLS
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("kafka"), pytest.mark.timeout(600)]

run_lengths = test_processor_runs.run_lengths

CLIENT_ID = "worker"
LOST = ["PRODUCE", "TXN_OFFSET_COMMIT", "END_TXN", "ADD_OFFSETS_TO_TXN", "FETCH", "END_TXN"]


class LossyProxy(TcpProxy):
    """After `losing` is set to an API, the next such request of a worker is executed, and its connection is closed."""

    losing = None

    def _pass_on(self, source, sink):
        if not any(source is near for near, _ in self.connections):
            super()._pass_on(source, sink)
            return
        with suppress(OSError), source.makefile("rb") as requests:
            while size := requests.read(4):
                request = requests.read(int.from_bytes(size))
                client_id = request[10 : 10 + int.from_bytes(request[8:10])]
                if int.from_bytes(request[:2]) == self.losing and client_id == CLIENT_ID.encode():
                    self.losing = None
                    source.shutdown(socket.SHUT_RDWR)
                sink.sendall(size + request)
            sink.shutdown(socket.SHUT_WR)


@pytest.fixture(scope="module")
def proxy():
    with skip_without_peer():
        kafka_jars()
    with LossyProxy() as proxy, ExitStack() as stack:
        properties = {
            "advertised.listeners": f"PLAINTEXT://{proxy.address}",
            "group.consumer.heartbeat.interval.ms": "500",
            "group.consumer.min.heartbeat.interval.ms": "500",
        }
        proxy.target_port = stack.enter_context(ApacheKafka(properties=properties)).port
        yield proxy


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_runs_are_billed_once_through_rebalances_and_lost_responses(proxy, run_lengths, protocol):
    judge, count = Judge(proxy.address), 0
    group = judge.create_topic(f"orders-{uuid4()}", PARTITIONS)
    invoices = judge.create_topic(f"{group}-invoices")
    settings = {"bootstrap.servers": proxy.address, "client.id": CLIENT_ID, "log_level": 0} | PROTOCOLS[protocol]
    workers = []

    def place_orders():
        nonlocal count
        fill(judge, group, range(count, count := count + COUNT))
        return proxy.losing is None

    def has_billed_all():
        return len(judge.values(invoices)) >= len(invoices_of(range(count)))

    with ThreadPoolExecutor(10) as threads, ExitStack() as stack:
        for api in LOST:
            proxy.losing = ApiKey[api]
            worker = Processor(settings, group=group, handle={group: partial(bill, topic=invoices)})
            workers.append((worker, threads.submit(worker.run)))
            stack.callback(worker.stop)
            if len(workers) > 2:
                workers[-3][0].stop()
            while not place_orders():
                wait_until(lambda: proxy.losing is None or has_billed_all(), timeout_s=120)
        wait_until(has_billed_all, timeout_s=120)

    assert [running.exception() for _, running in workers] == [None] * len(LOST)
    assert sorted(json.loads(each)["number"] for each in judge.values(invoices)) == invoices_of(range(count))
    assert max(run_lengths) > 10
