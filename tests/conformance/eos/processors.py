"""Five orders, and processors that bill them."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from sqlalchemy.ext.asyncio import create_async_engine

from exactlog.client import TopicPartition
from exactlog.core.group.consumer_group import ConsumerGroup
from exactlog.core.group.ownership import Ownership
from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.http.support import with_client
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import TIMEOUT_S, wait_until

ORDERS = [b"0", b"1", b"2", b"3", b"4"]
KINDS = ["plain", "async", "threads", "tasks", "sqlite", "aiosqlite"]


def copy(order, transaction):
    transaction.send("invoices", order.value())


def fail_at_two(order, transaction):
    copy(order, transaction)
    if order.value() == b"2":
        raise ValueError("no price")


@pytest.fixture
def broker():
    with Broker(config=KAFKA_EXPIRY | {"auto.create.topics.enable": False}) as broker:
        for topic in ("orders", "invoices", "failed"):
            broker.create_topic(topic, config={"max.message.bytes": 2_000})
        for order in ORDERS:
            broker.produce("orders", order, key="k", headers={"by": "ada"})
        yield broker


@pytest.fixture
def unchecked_ownership(monkeypatch):
    """Make the coordinator accept commits of lost partitions, as Apache Kafka does, so it hides no client's fault."""
    monkeypatch.setattr(Ownership, "partition_to_reject", lambda *_: None)
    monkeypatch.setattr(ConsumerGroup, "partition_of_another", lambda *_: None)


def processor(broker, handle=copy, config=(), **options):
    settings = {**broker.client_config(), "log_level": 0, "fetch.wait.max.ms": 50, **dict(config)}
    return Processor(settings, **{"group": "billing", "topics": ["orders"], "handle": handle, **options})


@pytest.fixture
def start(broker):
    """Return a function that runs a processor in a thread. Its future has `status`, `stop` and `metrics`."""
    started = []

    def run(*arguments, **options):
        started.append(processor(broker, *arguments, **options))
        running = threads.submit(started[-1].run)
        running.status = started[-1].status
        running.stop = started[-1].stop
        running.metrics = started[-1].metrics
        return running

    with ThreadPoolExecutor() as threads:
        yield run
        for each in started:
            each.stop()


def of_kind(kind, handle, folder):
    """Return the arguments that call a plain handler in one of the `KINDS` of ways."""

    async def awaiting(order, transaction):
        await asyncio.sleep(0)
        handle(order, transaction)

    options = {"handle": awaiting if kind in {"async", "tasks", "aiosqlite"} else handle}
    if kind == "sqlite":
        return options | {"database": f"sqlite:///{folder}/shop.db"}
    if kind == "aiosqlite":
        return options | {"database": create_async_engine(f"sqlite+aiosqlite:///{folder}/shop.db")}
    return options | {"concurrency": 4 if kind in {"threads", "tasks"} else 1}


def counts(worker, metric):
    """Return the values of a processor's metric by outcome, without those that are 0."""
    series = re.compile(rf'exactlog_processor_{metric}{{.*outcome="(\w+)"}}')
    snapshot = worker.metrics.snapshot()
    return {match[1]: value for name, value in snapshot.items() if value and (match := series.fullmatch(name))}


def invoices(broker):
    return [record.value for record in broker.records("invoices")]


def final_invoices(broker):
    broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
    return invoices(broker)


def trim(broker, offset):
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({TopicPartition("orders", 0): offset}))


def reset_group(broker, offset):
    offsets = {TopicPartition("orders", 0): offset}
    with_client(broker.bootstrap_servers, lambda client: client.commit_offsets("billing", offsets))


def group_offsets(broker, topic="orders"):
    offsets = with_client(broker.bootstrap_servers, lambda client: client.list_committed_offsets("billing"))
    return {each.partition: found.offset for each, found in offsets.items() if each.topic == topic}


def wait_for_group(broker, state, members):
    async def has_state(client):
        if not await client.list_groups():
            return False
        group = await client.describe_group("billing")
        return (group.state, len(group.members)) == (state, members)

    wait_until(lambda: with_client(broker.bootstrap_servers, has_state))


def configure(broker, topic, configs):
    with_client(broker.bootstrap_servers, lambda client: client.alter_topic_configs(topic, configs))


def add_partition(broker, topic="orders"):
    with_client(broker.bootstrap_servers, lambda client: client.create_partitions(topic, 2))


def hold(broker, api, **only):
    """Withhold responses until the fault is removed."""
    return broker.faults.delay(api, TIMEOUT_S * 1000, **only)


class HeldHandler:
    """A handler whose calls wait until the `with` block ends."""

    def __init__(self):
        self.calls = []
        self._released = Event()

    def __call__(self, order, transaction):
        self.calls.append(order.value())
        assert self._released.wait(TIMEOUT_S)
        copy(order, transaction)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._released.set()
