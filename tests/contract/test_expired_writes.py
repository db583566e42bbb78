"""Each writer, and the broker, warns once of a topic that gets records which are already past its retention."""

import json
import re
import shlex
import time
from itertools import count
from threading import Lock, Thread
from types import SimpleNamespace

import pytest

from exactlog.cli.main import main
from exactlog.eos import Processor
from exactlog.journal import Journals
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import TIMEOUT_S

DAY_MS = 86_400_000
NUMBERS = count()


@pytest.fixture(scope="module")
def broker():
    with Broker(config=KAFKA_EXPIRY | {"retention.check.interval.ms": DAY_MS}) as running:
        with Journals.open_sync(running.bootstrap_servers) as journals:
            for number in range(2):
                journals["events", number].append([number])
                running.produce("orders", "tea")
        yield running


def produce(broker, timestamps):
    for topic, timestamp_ms in timestamps.items():
        record = json.dumps({"value": "tea", "timestamp": timestamp_ms})
        assert main(["-b", broker.bootstrap_servers, "produce", topic, "--json", record, record]) == 0


def sender(timestamps):
    def handle(_, transaction):
        for topic, timestamp_ms in timestamps.items():
            transaction.send(topic, "tea", timestamp_ms=timestamp_ms)

    return handle


def process(broker, timestamps):
    options = {"group": min(timestamps), "topics": ["orders"], "batch_records_max": 1}
    Processor(broker.bootstrap_servers, handle=sender(timestamps), **options).run(follow=False)


def project(broker, timestamps):
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        journals.projection(min(timestamps), "events", sender(timestamps)).run(follow=False)


@pytest.fixture(params=[produce, process, project])
def write(request, broker, capsys, caplog):
    """Return a function that writes two records to each topic, and returns the writer's and the broker's commands."""

    def commands(lines):
        return re.findall(r"run `exactlog (topic alter .*)` now", "\n".join(lines))

    def run(timestamps):
        caplog.clear()
        request.param(broker, timestamps)
        assert [len(broker.records(topic, 2)) for topic in timestamps] == [2] * len(timestamps)
        logged = {False: [capsys.readouterr().err], True: []}
        for each in caplog.records:
            logged[each.name.startswith("exactlog.broker")].append(each.getMessage())
        assert "describe-configs" not in "".join(logged[False])
        return commands(logged[False]), commands(logged[True])

    return run


def new_topic(broker, config=None):
    name = f"copy{next(NUMBERS)}"
    broker.create_topic(name, config=config or {})
    return name


def days_ago(days):
    return int(time.time() * 1000) - days * DAY_MS


def test_only_a_topic_that_will_delete_the_records_gets_a_warning(broker, write):
    expiring = f"new{next(NUMBERS)}"
    timestamps = {
        expiring: days_ago(8),
        new_topic(broker): days_ago(6),
        new_topic(broker): int(time.time()),
        new_topic(broker, {"retention.ms": -1}): days_ago(8),
        new_topic(broker, {"message.timestamp.type": "LogAppendTime"}): days_ago(8),
    }

    [of_writer], [of_broker] = write(timestamps)

    assert of_broker == f"topic alter {expiring} -c retention.ms=-1"
    assert of_writer.startswith(of_broker)
    assert main(["-b", broker.bootstrap_servers, *shlex.split(of_writer)]) == 0


@pytest.mark.parametrize("outcome", ["denied", pytest.param("withheld", marks=pytest.mark.slow)])
def test_write_succeeds_in_silence_if_the_lookup_does_not(broker, write, outcome):
    topic = new_topic(broker)

    def is_lookup(request):
        return any(each.resource_name == topic for each in request.resources)

    if outcome == "denied":
        fault = broker.faults.fail("DescribeConfigs", "TOPIC_AUTHORIZATION_FAILED", when=is_lookup)
    else:
        fault = broker.faults.delay("DescribeConfigs", TIMEOUT_S * 1000, when=is_lookup)
    with fault:
        of_writer, of_broker = write({topic: days_ago(8)})

    assert fault.hits
    assert (of_writer, len(of_broker)) == ([], 1)


def test_processor_continues_if_it_cannot_start_the_lookup(broker, monkeypatch):
    class UnavailableThread(Thread):
        def start(self):
            raise RuntimeError("can't start new thread")

    without_threads = SimpleNamespace(Thread=UnavailableThread, Lock=Lock)
    monkeypatch.setattr("exactlog.eos.processing.monitoring.output_retention.threading", without_threads)
    topic = new_topic(broker)

    process(broker, {topic: days_ago(8)})

    assert len(broker.records(topic, 2)) == 2


def test_compacted_topic_gets_no_warning(broker, capsys, caplog):
    topic = new_topic(broker, {"cleanup.policy": "compact"})
    record = json.dumps({"key": "tea", "timestamp": days_ago(8)})

    assert main(["-b", broker.bootstrap_servers, "produce", topic, "--json", record]) == 0
    assert "retention" not in capsys.readouterr().err + caplog.text
