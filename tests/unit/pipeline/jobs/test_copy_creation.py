"""The target that a copy creates, without a JVM."""

import re
import shlex

import pytest

from exactlog.cli.main import main
from exactlog.pipeline import Connection
from exactlog.pipeline.jobs.copy_creation import TargetCreator
from exactlog.pipeline.read.read_options import options_of_log, parse_read_options
from exactlog.testing import Broker, ErrorCode
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.wrong_clock import with_client

SETTINGS = {"cleanup.policy": "compact,delete", "retention.ms": "3600000", "max.message.bytes": "5000000"}


@pytest.fixture(scope="module")
def source():
    with Broker() as running:
        running.create_topic("orders", 3, SETTINGS)
        yield running


@pytest.fixture
def target():
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True}) as running:
        yield running


def create(source, target, target_topic=None, *, reads_path=False):
    where = (source.data_dir, None) if reads_path else (None, source.bootstrap_servers)
    read = parse_read_options(options_of_log(*where, ()))
    TargetCreator(read, Connection(target.bootstrap_servers), target_topic).create_missing()


def described(broker, topic="orders"):
    found = with_client(broker, lambda client: client.describe_topic(topic))
    return len(found.partitions), {each.name: each.value for each in found.configs}


@pytest.mark.parametrize(("name", "reads_path"), [(None, False), ("copied", False), (None, True)])
def test_missing_target_keeps_all_records_until_the_printed_command_is_run(source, target, caplog, name, reads_path):
    create(source, target, name, reads_path=reads_path)

    count, settings = described(target, name or "orders")
    assert (count, *map(settings.get, SETTINGS)) == (3, "delete", "-1", "5000000")
    assert main(shlex.split(re.search("`exactlog (.*)`", caplog.text)[1])) == 0
    assert described(target, name or "orders") == described(source)


def test_existing_target_is_left_unchanged(source, target, caplog):
    target.create_topic("orders")
    before = described(target)

    create(source, target)

    assert (described(target), caplog.text) == (before, "")


def test_copy_that_may_not_create_the_target_only_warns(source, target, caplog):
    with target.faults.fail("CreateTopics", ErrorCode.TOPIC_AUTHORIZATION_FAILED):
        create(source, target)

    assert "retention.ms=-1" in caplog.text
