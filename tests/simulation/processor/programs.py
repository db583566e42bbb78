"""The programs that run in processes of their own. Each returns its exit code."""

import asyncio
import logging
import os
import re
import threading
import time
from contextlib import closing
from dataclasses import replace

from confluent_kafka import Consumer, KafkaException, Producer
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

from exactlog.cli.main import main as exactlog
from exactlog.eos import FatalError, LogChangedError, Processor, TransactionError, transaction_sync
from tests.simulation.processor.handlers import Billing
from tests.simulation.processor.model import PROCESSES_MAX
from tests.simulation.processor.plan import GROUP, LETTERS

_logger = logging.getLogger("worker")

NEEDS_REFILL = 3
NEEDS_NEW_CLIENTS = 4


def run_processor(plan, shared, *, servers, name, url, refill, protocol, release):
    plan = replace(plan.using(protocol), **release)
    billing = Billing(plan, shared)
    producer_settings, consumer_settings = plan.client_settings(servers, name)
    processor = Processor(
        producer_settings | consumer_settings,
        group=GROUP,
        topics=plan.subscription,
        **billing.argument(),
        name=name if plan.is_named else None,
        dead_letter_topic=LETTERS,
        batch_records_max=plan.batch_records_max,
        delays_s=plan.delays_s,
        retry_delays_s=plan.steps_s,
        wait_on=ConnectionError,
        database=_database_argument(plan, url),
        **({"concurrency": plan.concurrency} if plan.kind == "concurrent" else {}),
    )
    threading.Thread(target=_keep_publishing_count, args=[processor, shared], daemon=True).start()
    try:
        if name == "b":  # each group has both ways to run
            asyncio.run(processor.run_async(refill=refill))
        else:
            processor.run(refill=refill)
    except LogChangedError as error:
        if refill or "refill=True" not in error.hint:
            raise
        return NEEDS_REFILL
    finally:
        _publish_count(processor, shared)
    return 0


def _keep_publishing_count(processor, shared):
    """Act as a frequent scrape, so that a kill loses few counts."""
    while True:
        time.sleep(0.05)
        _publish_count(processor, shared)


def _publish_count(processor, shared):
    series = processor.metrics.snapshot().items()
    count = sum(value for name, value in series if re.search("records_total.*(handled|dead_letter)", name))
    shared.counted[os.getpid() % PROCESSES_MAX] = count


def _database_argument(plan, url):
    if "+" not in plan.database:
        return url
    create = create_async_engine if plan.is_async else create_engine
    return create(f"{plan.database}:{url.partition(':')[2]}")


def run_blocks(plan, shared, *, servers, name):
    """Run the loop that docs/transaction-loops.md teaches, until a signal or a fatal error."""
    billing = Billing(plan, shared)
    producer_settings, consumer_settings = plan.client_settings(servers, name)
    producer = Producer(producer_settings | {"transactional.id": name, "metadata.recovery.strategy": "none"})
    try:
        producer.init_transactions()
    except KafkaException as error:
        if not error.args[0].retriable():
            raise
        return NEEDS_NEW_CLIENTS
    group = {"group.id": GROUP, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    if plan.protocol == "cooperative":
        group["max.poll.interval.ms"] = 30_000  # the group waits this long for a consumer that ignores a rebalance
    with closing(Consumer(consumer_settings | group)) as consumer:
        consumer.subscribe(plan.subscription)
        for orders in _batches(plan, consumer, billing):
            try:
                with transaction_sync(producer, consumer, records=orders) as txn:
                    for order in orders:
                        billing.handle(order, txn)
            except TransactionError as error:
                _logger.info("A block failed: %r", error)
                if isinstance(error, FatalError):
                    return NEEDS_NEW_CLIENTS
                if not error.retryable:
                    raise
    return NEEDS_NEW_CLIENTS


def _batches(plan, consumer, billing):
    """Yield the polled records, after any slow work on them.

    It ends when a cooperative consumer loses its member id, because such a consumer may never rejoin.
    """
    was_member = False
    while True:
        orders = consumer.consume(plan.batch_records_max, timeout=0.5)
        if consumer.memberid():
            was_member = True
        elif was_member and plan.protocol == "cooperative":
            return
        if orders:
            billing.wait_while_held()
        yield orders


def run_redrive(plan, shared, *, servers):
    return exactlog(["--bootstrap", servers, "group", "redrive", GROUP, "--topic", LETTERS, "--yes"])
