"""Real clients move a running group to the consumer protocol and back, one member at a time."""

import subprocess
import sys
from contextlib import closing

import aiokafka
import pytest
from confluent_kafka import Consumer

from exactlog.cli.commands.group import describe_group
from exactlog.client import connect
from exactlog.testing import Broker
from tests.support.raw_client import RawClient
from tests.support.raw_groups import list_groups
from tests.support.recorded_copies import GROUP, checked_copies
from tests.support.waiting import async_wait_until, wait_until

pytestmark = pytest.mark.slow

CONFIG = {"group.consumer.heartbeat.interval.ms": 200}


@pytest.mark.parametrize("assignor", ["range", "cooperative-sticky"])
def test_history_stays_clean_through_a_rolling_change_of_the_protocol(assignor, tmp_path):
    classic = {"group.protocol": "classic", "partition.assignment.strategy": assignor, "heartbeat.interval.ms": 200}
    consumer = {"group.protocol": "consumer"}
    types = []
    with (
        Broker(config=CONFIG) as broker,
        checked_copies(broker, tmp_path / "history", plaintext_port=broker.port) as copies,
        RawClient(broker.port) as raw,
    ):
        copies.add(classic)
        copies.add(classic)
        for options in (consumer, consumer, classic, classic):
            copies.add(options)
            copies.remove_oldest()
            copies.wait_for_commits()
            types.append(list_groups(raw)[GROUP].group_type)

    assert types == ["consumer", "consumer", "consumer", "classic"]


async def test_aiokafka_shares_a_topic_with_a_member_of_the_consumer_protocol():
    async def is_shared():
        new.poll(0)
        return len(old.assignment()) == len(new.assignment()) == 2

    async def has_everything():
        return len(old.assignment()) == 4

    with Broker(config=CONFIG) as broker:
        broker.create_topic("orders", 4)
        options = {"bootstrap_servers": broker.bootstrap_servers, "group_id": "g", "heartbeat_interval_ms": 200}
        async with aiokafka.AIOKafkaConsumer("orders", **options) as old:
            with closing(Consumer(broker.client_config() | {"group.id": "g", "group.protocol": "consumer"})) as new:
                new.subscribe(["orders"])
                await async_wait_until(is_shared)

                assert {each.partition for each in (*old.assignment(), *new.assignment())} == {0, 1, 2, 3}
                async with connect(f"kafka://{broker.bootstrap_servers}") as client:
                    members = (await describe_group(client, "g")).members
                protocols = {each["group_protocol"]: each["client_id"].split("-")[0] for each in members}
                assert protocols == {"classic": "aiokafka", "consumer": "rdkafka"}
            await async_wait_until(has_everything)


def test_consume_waits_for_its_partitions_in_a_group_of_the_consumer_protocol():
    options = {"group.id": "g", "group.protocol": "consumer", "enable.auto.commit": False}
    with Broker(config=CONFIG) as broker, closing(Consumer(broker.client_config() | options)) as other:
        broker.create_topic("orders", 4)
        for partition in range(4):
            broker.produce("orders", "book", partition=partition)
        other.subscribe(["orders"])
        wait_until(lambda: other.poll(0.05) or other.assignment())
        line = f"-m exactlog consume orders --group g --from-beginning -b {broker.bootstrap_servers}"
        with subprocess.Popen([sys.executable, *line.split()], stdout=subprocess.PIPE, text=True) as command:
            wait_until(lambda: other.poll(0.05) is None and command.poll() is not None)

            assert (command.returncode, command.stdout.read().count("book")) == (0, 2)
